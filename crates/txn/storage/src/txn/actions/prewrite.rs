//! Prewrites one key.
//!
//! The checks run in this order: lock, newer version, existence, assertion. Then the lock, and a
//! long value, are written. For async commit and 1PC a memory lock is published first: see
//! [`CommitMode`].
//!
//! A flush of pipelined DML is a prewrite with a generation. If the transaction has locked the key
//! in an earlier generation, the newer lock replaces it, and the only check is that an inserted key
//! does not exist.
//!
//! Each mutation is checked against the snapshot alone. Of several mutations of one key, the last
//! is written and the others are only checked (`check_key`).
//!
//! Must never: write anything when it returns an error, write a key twice, or treat its own earlier
//! lock as a conflict.

use kv::Snapshot;
use mvcc::{Error, MvccTxn, PessimisticLockLoss, Result, SnapshotReader};
use txn_types::{
    Key, LastChange, Lock, LockType, LockValue, Mutation, MutationOp, SharedLocks, TimeStamp,
    is_short_value,
};

use super::assertion::{AssertionLevel, Known, check_mutation};
use super::commit_mode::{CommitKind, CommitMode, LockSlot};
use super::constraint::{ConflictRule, NewestWrite, check_newer_version, check_not_exists};
use super::{key_is_locked, raw_key};

/// The check that a pessimistic transaction requests for a key at prewrite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PessimisticAction {
    /// The key was not locked; only check that no other transaction has locked it.
    #[default]
    Skip,
    /// The transaction's pessimistic lock must exist.
    CheckLock,
    /// The key was not locked; check for conflicts now.
    CheckConstraint,
}

/// The parameters shared by all keys of a prewrite.
#[derive(Clone, Debug)]
pub(crate) struct PrewriteProps<'a> {
    /// The start timestamp of the transaction.
    pub(crate) start_ts: TimeStamp,
    /// Its primary key, raw.
    pub(crate) primary: &'a [u8],
    /// The TTL of the locks in milliseconds.
    pub(crate) lock_ttl: u64,
    /// The number of keys in the transaction.
    pub(crate) txn_size: u64,
    /// The timestamp of the last statement of a pessimistic transaction; zero for an optimistic
    /// one.
    pub(crate) for_update_ts: TimeStamp,
    /// The client's lower bound on the commit timestamp.
    pub(crate) min_commit_ts: TimeStamp,
    /// How thoroughly assertions are checked.
    pub(crate) assertion_level: AssertionLevel,
    /// Skip the conflict check of an optimistic transaction, because no newer version can exist.
    pub(crate) skip_constraint_check: bool,
    /// An earlier attempt of the request may have succeeded, and its transaction may have finished.
    pub(crate) is_retry: bool,
    /// The source of the transaction, for change data capture.
    pub(crate) txn_source: u64,
    /// The flush generation of a pipelined transaction, from 1; zero for any other prewrite.
    pub(crate) generation: u64,
}

impl PrewriteProps<'_> {
    fn is_pessimistic(&self) -> bool {
        !self.for_update_ts.is_zero()
    }
}

/// One key of a prewrite.
#[derive(Clone, Debug)]
pub(crate) struct KeyPrewrite {
    /// The mutation.
    pub(crate) mutation: Mutation,
    /// The check that a pessimistic transaction requests.
    pub(crate) action: PessimisticAction,
    /// The `for_update_ts` that the existing pessimistic lock must have, if any.
    pub(crate) expected_for_update_ts: Option<TimeStamp>,
}

/// The transaction's existing lock on the key.
enum LockStatus {
    /// No lock, and none is required.
    NotLocked,
    /// Its pessimistic lock was lost, but this newest write record shows that it was not needed.
    Amended(NewestWrite),
    /// Its pessimistic lock.
    Pessimistic(Lock),
    /// An earlier copy of the request, or a later flush, has locked it.
    Duplicate(Lock),
    /// An earlier flush has locked it.
    Flushed(Lock),
}

/// Checks the key and locks it. Returns its `min_commit_ts` for async commit and 1PC, or zero for
/// an ordinary 2PC lock.
pub(crate) fn prewrite_key<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    props: &PrewriteProps<'_>,
    request: KeyPrewrite,
    mode: &mut CommitMode<'_>,
) -> Result<TimeStamp> {
    assert_eq!(txn.start_ts, props.start_ts);
    assert_eq!(reader.start_ts(), props.start_ts);

    let mutation = &request.mutation;
    let key = &mutation.key;
    if mutation.op == MutationOp::CheckNotExists && props.is_pessimistic() {
        return invalid("CheckNotExists in a pessimistic transaction");
    }

    // 1. The lock.
    let mut shared_locks = None;
    let status = match reader.load_lock(key)? {
        Some(LockValue::Shared(locks)) => {
            check_shared(shared_locks.insert(locks), key, props, &request)?
        }
        // Not `locked`, which zeroes the TTL: the holder of the exclusive lock may be alive and
        // keep it.
        Some(found @ LockValue::Exclusive(_)) if mutation.op == MutationOp::SharedLock => {
            return Err(key_is_locked(found, key));
        }
        Some(LockValue::Exclusive(lock)) => check_lock(lock, key, props, &request)?,
        None => check_absent(reader, key, props, &request)?,
    };

    // 2. Newer versions, and existence.
    let mut own_lock = None;
    let known = match status {
        LockStatus::Duplicate(lock) if lock.use_async_commit => return Ok(lock.min_commit_ts),
        LockStatus::Duplicate(_) => return Ok(TimeStamp::zero()),
        LockStatus::Flushed(lock) => {
            return flush_again(txn, reader, props, request.mutation, &lock, mode);
        }
        LockStatus::Amended(newest) => Known::Newest(newest),
        LockStatus::NotLocked => check_constraints(reader, props, &request)?,
        LockStatus::Pessimistic(lock) => {
            own_lock = Some(lock);
            check_constraints(reader, props, &request)?
        }
    };

    // 3. The client's assertion.
    let rule = conflict_rule(props, request.action);
    check_mutation(
        reader,
        mutation,
        props.assertion_level,
        &known,
        rule,
        props.primary,
    )?;

    // 4. The new lock. `CheckNotExists` leaves none.
    let Some(lock_type) = mutation.op.lock_type() else {
        return Ok(least_commit_ts(props));
    };
    if shared_locks.is_some() && mode.kind() != CommitKind::TwoPhase {
        // CheckSecondaryLocks would consider such a transaction rolled back.
        return invalid("a shared lock commits in two phases, not by itself");
    }

    let lock = new_lock(lock_type, props, own_lock.as_ref(), &known);
    let slot = match shared_locks {
        Some(locks) => LockSlot::Shared(locks),
        None if own_lock.is_some() => LockSlot::Own,
        None => LockSlot::Empty,
    };
    Ok(write_lock(txn, props, request.mutation, lock, slot, mode))
}

/// Checks that no newer version conflicts with the mutation, and that an inserted key does not
/// exist, unless the request lets the store skip both.
fn check_constraints<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    props: &PrewriteProps<'_>,
    request: &KeyPrewrite,
) -> Result<Known> {
    if skips_constraint_check(props, request.action) {
        return Ok(Known::Nothing);
    }

    let key = &request.mutation.key;
    let rule = conflict_rule(props, request.action);
    let newest = check_newer_version(reader, key, props.primary, rule)?;

    if request.mutation.op.should_not_exist() {
        check_not_exists(reader, key, props.start_ts, &newest)?;
    }
    Ok(Known::Newest(newest))
}

/// Makes the checks of [`prewrite_key`] for a mutation that a later one of the request replaces.
pub(in crate::txn) fn check_key<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    props: &PrewriteProps<'_>,
    request: KeyPrewrite,
    mode: &CommitMode<'_>,
) -> Result<TimeStamp> {
    let mut unwritten = MvccTxn::new(props.start_ts);
    let mut mode = mode.unpublished();
    prewrite_key(&mut unwritten, reader, props, request, &mut mode)?;
    Ok(least_commit_ts(props))
}

/// Returns the `min_commit_ts` of a key on which nothing is written.
fn least_commit_ts(props: &PrewriteProps<'_>) -> TimeStamp {
    props.min_commit_ts.max(props.start_ts.next())
}

fn invalid<T>(what: &str) -> Result<T> {
    Err(Error::InvalidRequest(what.to_owned()))
}

fn conflict_rule(props: &PrewriteProps<'_>, action: PessimisticAction) -> ConflictRule {
    if !props.is_pessimistic() {
        return ConflictRule::Optimistic;
    }

    match action {
        PessimisticAction::CheckConstraint => ConflictRule::Deferred,
        PessimisticAction::CheckLock | PessimisticAction::Skip => ConflictRule::NotLocked {
            for_update_ts: props.for_update_ts,
        },
    }
}

fn skips_constraint_check(props: &PrewriteProps<'_>, action: PessimisticAction) -> bool {
    if !props.is_pessimistic() {
        return props.skip_constraint_check;
    }

    match action {
        // The lock request has made the check, and the lock has kept writers out since.
        PessimisticAction::CheckLock => true,
        PessimisticAction::CheckConstraint => false,
        // The transaction's other locks protect the key, but may be gone when a retry arrives.
        PessimisticAction::Skip => !props.is_retry,
    }
}

/// Returns the error for a blocking lock. For a pessimistic transaction the TTL is reported as
/// zero: a lock on a key that the transaction locked before must be resolved without waiting.
fn locked(found: LockValue, key: &Key, props: &PrewriteProps<'_>) -> Error {
    let mut error = key_is_locked(found, key);
    if let Error::KeyIsLocked(info) = &mut error
        && props.is_pessimistic()
    {
        info.set_lock_ttl(0);
    }
    error
}

fn lost(key: &Key, props: &PrewriteProps<'_>, reason: PessimisticLockLoss) -> Result<LockStatus> {
    Err(Error::PessimisticLockNotFound {
        start_ts: props.start_ts,
        key: raw_key(key)?,
        reason,
    })
}

/// Checks an exclusive lock on the key: the transaction's own lock passes, any other blocks.
fn check_lock(
    lock: Lock,
    key: &Key,
    props: &PrewriteProps<'_>,
    request: &KeyPrewrite,
) -> Result<LockStatus> {
    if lock.ts == props.start_ts {
        return check_own(lock, key, props, request);
    }

    if request.action == PessimisticAction::CheckLock {
        return lost(key, props, PessimisticLockLoss::LockTsMismatch);
    }
    Err(locked(lock.into(), key, props))
}

/// Checks a lock that this transaction has on the key.
fn check_own(
    lock: Lock,
    key: &Key,
    props: &PrewriteProps<'_>,
    request: &KeyPrewrite,
) -> Result<LockStatus> {
    assert_eq!(lock.ts, props.start_ts, "the lock is the transaction's own");

    if !lock.is_pessimistic() {
        // One without a generation is older than any flush.
        return Ok(if lock.generation < props.generation {
            LockStatus::Flushed(lock)
        } else {
            LockStatus::Duplicate(lock)
        });
    }

    if !props.is_pessimistic() {
        return Err(Error::LockTypeNotMatch {
            start_ts: props.start_ts,
            key: raw_key(key)?,
            pessimistic: true,
        });
    }

    // The client may have lost the lock and got it again, and then have missed a write in between.
    let expected = request.expected_for_update_ts;
    if expected.is_some_and(|expected| expected != lock.for_update_ts) {
        return lost(key, props, PessimisticLockLoss::LockForUpdateTsMismatch);
    }
    Ok(LockStatus::Pessimistic(lock))
}

/// Checks the shared locks on the key, of which this transaction must have one to prewrite it.
fn check_shared(
    locks: &SharedLocks,
    key: &Key,
    props: &PrewriteProps<'_>,
    request: &KeyPrewrite,
) -> Result<LockStatus> {
    let is_shared = request.mutation.op == MutationOp::SharedLock;
    match locks.get(props.start_ts) {
        Some(own) if is_shared => check_own(own.clone(), key, props, request),
        Some(_) => Err(Error::InvalidRequest(format!(
            "txn {} holds a shared lock and prewrites the key exclusively",
            props.start_ts
        ))),
        None if is_shared => lost(key, props, PessimisticLockLoss::LockMissingAmendFail),
        None => Err(locked(LockValue::Shared(locks.clone()), key, props)),
    }
}

/// Checks a key without a lock. A required pessimistic lock may have been lost with the memory of a
/// previous leader, and is amended if the key has not been written since `start_ts`. A record
/// exactly at `start_ts` may be this transaction's rollback.
fn check_absent<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    props: &PrewriteProps<'_>,
    request: &KeyPrewrite,
) -> Result<LockStatus> {
    if request.action != PessimisticAction::CheckLock {
        return Ok(LockStatus::NotLocked);
    }
    fail::fail_point!("storage_lost_lock_unnoticed", |_| Ok(LockStatus::NotLocked));

    let missing = PessimisticLockLoss::LockMissingAmendFail;
    if request.mutation.op == MutationOp::SharedLock {
        return lost(key, props, missing);
    }

    match reader.seek_write(key, TimeStamp::max())? {
        Some((commit_ts, _)) if commit_ts >= props.start_ts => lost(key, props, missing),
        newest => Ok(LockStatus::Amended(newest)),
    }
}

/// Builds the lock of a prewrite. `held` is the transaction's lock that it replaces.
fn new_lock(
    lock_type: LockType,
    props: &PrewriteProps<'_>,
    held: Option<&Lock>,
    known: &Known,
) -> Lock {
    let mut lock = Lock::new(
        lock_type,
        props.primary.to_vec(),
        props.start_ts,
        props.lock_ttl,
    );
    lock.txn_size = props.txn_size;
    lock.for_update_ts = props.for_update_ts;
    lock.min_commit_ts = props.min_commit_ts;
    lock.txn_source = props.txn_source;
    lock.generation = props.generation;

    if let Some(held) = held {
        // Keep the TTL and `min_commit_ts` that other transactions have seen on the replaced lock.
        lock.ttl = lock.ttl.max(held.ttl);
        lock.min_commit_ts = lock.min_commit_ts.max(held.min_commit_ts);
        if held.is_pessimistic() {
            lock.for_update_ts = lock.for_update_ts.max(held.for_update_ts);
        }
    }

    // Its commit record will change no data, so readers need a pointer to the version that does.
    if lock_type == LockType::Lock {
        lock.last_change = match (known, held) {
            (Known::Nothing, Some(held)) => held.last_change,
            _ => last_change(known),
        };
    }
    lock
}

/// Replaces the `flushed` lock with that of a newer generation. The transaction has held the key
/// since then, so no other transaction can have changed it, and its assertion was checked then.
fn flush_again<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    props: &PrewriteProps<'_>,
    mutation: Mutation,
    flushed: &Lock,
    mode: &mut CommitMode<'_>,
) -> Result<TimeStamp> {
    assert!(
        flushed.generation < props.generation,
        "only a newer flush replaces a lock"
    );

    let key = &mutation.key;
    if mutation.op.should_not_exist() {
        match flushed.lock_type {
            LockType::Put => return Err(Error::AlreadyExist { key: raw_key(key)? }),
            LockType::Delete => {}
            // They leave the data as it was.
            LockType::Lock | LockType::Pessimistic => {
                let newest = reader.seek_write(key, TimeStamp::max())?;
                check_not_exists(reader, key, props.start_ts, &newest)?;
            }
        }
    }

    let Some(lock_type) = mutation.op.lock_type() else {
        return Ok(least_commit_ts(props));
    };

    let had_long_value = flushed.lock_type == LockType::Put && flushed.short_value.is_none();
    let has_long_value = mutation.op.has_value() && !is_short_value(&mutation.value);
    if had_long_value && !has_long_value {
        // Neither commit nor rollback would find the old value: they see only the newest lock.
        txn.delete_value(key.clone(), flushed.ts);
    }

    let lock = new_lock(lock_type, props, Some(flushed), &Known::Nothing);
    Ok(write_lock(txn, props, mutation, lock, LockSlot::Own, mode))
}

/// Writes the lock and its value according to the commit mode. Returns its `min_commit_ts`, as
/// [`prewrite_key`] does.
fn write_lock(
    txn: &mut MvccTxn,
    props: &PrewriteProps<'_>,
    mutation: Mutation,
    mut lock: Lock,
    slot: LockSlot,
    mode: &mut CommitMode<'_>,
) -> TimeStamp {
    let key = mutation.key;
    if mutation.op.has_value() {
        if is_short_value(&mutation.value) {
            lock.short_value = Some(mutation.value);
        } else {
            txn.put_value(key.clone(), lock.ts, mutation.value);
        }
    }

    let min_commit_ts = mode.publish(&key, &mut lock, props.for_update_ts);
    mode.lock(txn, key, lock, slot);
    min_commit_ts
}

/// Returns the pointer to the newest data version below the new lock.
fn last_change(known: &Known) -> LastChange {
    match known {
        Known::Nothing => LastChange::Unknown,
        Known::Newest(None) => LastChange::NotExist,
        // Records at or below one with a GC fence may differ between replicas.
        Known::Newest(Some((_, write))) if write.gc_fence.is_some_and(|ts| !ts.is_zero()) => {
            LastChange::Unknown
        }
        Known::Newest(Some((commit_ts, write))) => write.last_change_seen_from_above(*commit_ts),
    }
}
