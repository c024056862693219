//! Acquires the pessimistic lock of one key: whether it can be locked, and what is returned to the
//! client.
//!
//! A statement of a pessimistic transaction reads at its own timestamp, `for_update_ts`. The lock
//! must protect what the statement read, so a newer version is a write conflict, and the statement
//! is retried at a later timestamp. In force-lock mode the client gets the lock anyway, together
//! with the newer version.
//!
//! Must never: lock a key on which the transaction was rolled back, however late the request
//! arrives, or write anything when it returns an error.

use kv::Snapshot;
use lock_manager::SHARED_LOCK_HOLDERS_MAX;
use mvcc::{Error, MvccTxn, Result, SnapshotReader, WriteConflictReason};
use txn_types::{
    Key, LastChange, Lock, LockType, LockValue, SharedLocks, TimeStamp, Value, Write, WriteType,
};

use super::constraint::check_not_exists;
use super::{current_lock, raw_key};

/// The parameters shared by all keys of a lock request.
#[derive(Clone, Debug)]
pub(crate) struct LockProps<'a> {
    /// The start timestamp of the transaction.
    pub(crate) start_ts: TimeStamp,
    /// Its primary key, raw.
    pub(crate) primary: &'a [u8],
    /// The TTL of the lock in milliseconds.
    pub(crate) ttl: u64,
    /// The read timestamp of the statement.
    pub(crate) for_update_ts: TimeStamp,
    /// The transaction will not commit below this.
    pub(crate) min_commit_ts: TimeStamp,
    /// The client wants the value.
    pub(crate) need_value: bool,
    /// The client wants to know whether there is a value.
    pub(crate) need_existence: bool,
    /// A key without a value is not locked.
    pub(crate) lock_only_if_exists: bool,
    /// Lock the key even if it has a newer version.
    pub(crate) allow_conflict: bool,
}

/// The result of a lock request for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyLocked {
    /// The key is locked; no value was requested.
    Plain,
    /// Its value; `None` when it has none.
    Value(Option<Value>),
    /// Whether it has a value.
    Existence(bool),
    /// The key is locked despite a newer version, which is returned.
    WithConflict {
        /// The newest value.
        value: Option<Value>,
        /// Its commit timestamp.
        commit_ts: TimeStamp,
    },
}

impl KeyLocked {
    /// Returns the value for the client, if any.
    pub(crate) fn value(&self) -> Option<&Value> {
        match self {
            KeyLocked::Value(value) | KeyLocked::WithConflict { value, .. } => value.as_ref(),
            KeyLocked::Plain | KeyLocked::Existence(_) => None,
        }
    }
}

/// The action to take for one key.
#[derive(Debug)]
pub(crate) enum Acquired {
    /// Write this lock.
    Lock(Lock, KeyLocked),
    /// No change: the key is already locked by the transaction, or is not to be locked.
    AsItIs(KeyLocked),
    /// A shared lock was added to the `MvccTxn`.
    Shared(KeyLocked),
    /// This lock blocks the key, and the request must wait or fail.
    Locked(LockValue),
    /// Shared locks block an exclusive one. Write this container, which accepts no new members,
    /// instead of any other change.
    ShrinkOnly(SharedLocks),
}

/// Determines whether and how `key` can be locked exclusively.
pub(crate) fn acquire_exclusive<S: Snapshot>(
    txn: &MvccTxn,
    reader: &mut SnapshotReader<S>,
    props: &LockProps<'_>,
    key: &Key,
    should_not_exist: bool,
) -> Result<Acquired> {
    match current_lock(txn, reader, key)? {
        None => {
            let (lock, key_result) = check_newest(reader, props, key, should_not_exist)?;
            Ok(match lock {
                Some(lock) => Acquired::Lock(lock, key_result),
                None => Acquired::AsItIs(key_result),
            })
        }
        Some(LockValue::Exclusive(lock)) if lock.ts == props.start_ts => {
            lock_again(reader, props, key, lock, should_not_exist)
        }
        Some(LockValue::Shared(mut locks)) if !locks.shrink_only => {
            locks.shrink_only = true;
            Ok(Acquired::ShrinkOnly(locks))
        }
        Some(other) => Ok(Acquired::Locked(other)),
    }
}

/// Determines whether `key` can get a shared lock, and if so adds it to `txn`.
pub(crate) fn acquire_shared<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    props: &LockProps<'_>,
    key: &Key,
    should_not_exist: bool,
) -> Result<Acquired> {
    let locks = match current_lock(txn, reader, key)? {
        None => SharedLocks::new(),
        Some(LockValue::Shared(locks)) => {
            if let Some(own) = locks.get(props.start_ts).cloned() {
                // A member already: a later statement only renews its lock.
                let again = lock_again(reader, props, key, own, should_not_exist)?;
                let Acquired::Lock(lock, key_result) = again else {
                    return Ok(again);
                };
                join(txn, key, locks, lock)?;
                return Ok(Acquired::Shared(key_result));
            }

            // A full container is reported as a lock, not as an error, so that the client resolves
            // the holders that have died and tries again.
            let is_full = locks.len() >= SHARED_LOCK_HOLDERS_MAX;
            if locks.shrink_only || is_full {
                return Ok(Acquired::Locked(LockValue::Shared(locks)));
            }
            locks
        }
        // Its own exclusive lock, too: it cannot become a member.
        Some(other) => return Ok(Acquired::Locked(other)),
    };
    let (lock, key_result) = check_newest(reader, props, key, should_not_exist)?;
    let Some(lock) = lock else {
        return Ok(Acquired::AsItIs(key_result));
    };
    join(txn, key, locks, lock)?;
    Ok(Acquired::Shared(key_result))
}

fn join(txn: &mut MvccTxn, key: &Key, mut locks: SharedLocks, lock: Lock) -> Result<()> {
    if locks.insert(lock).is_err() {
        return Err(Error::InvalidRequest(
            "only pessimistic locks can be shared".to_owned(),
        ));
    }
    txn.put_shared_locks(key.clone(), &locks, None);
    Ok(())
}

/// The transaction has locked the key already.
fn lock_again<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    props: &LockProps<'_>,
    key: &Key,
    lock: Lock,
    should_not_exist: bool,
) -> Result<Acquired> {
    if !lock.is_pessimistic() {
        return Err(Error::LockTypeNotMatch {
            start_ts: props.start_ts,
            key: raw_key(key)?,
            pessimistic: false,
        });
    }
    // An earlier copy of this request, or another one of the transaction, was granted with a
    // conflict: what this statement has read may be older than the lock.
    let conflict = (props.allow_conflict && props.for_update_ts < lock.for_update_ts)
        .then_some(lock.for_update_ts);
    let read_ts = conflict.unwrap_or(props.for_update_ts);
    let mut value = None;
    let load = props.need_value || conflict.is_some();
    if (load || props.need_existence || should_not_exist)
        && let Some((commit_ts, write)) = reader.get_write(key, read_ts)?
    {
        if should_not_exist {
            let newest = Some((commit_ts, write.clone()));
            match check_not_exists(reader, key, props.start_ts, &newest) {
                // The version is newer than the statement, which must be retried before a duplicate
                // is reported.
                Err(Error::AlreadyExist { .. }) if commit_ts > props.for_update_ts => {
                    return Err(write_conflict(props, key, commit_ts, &write)?);
                }
                checked => checked?,
            }
        }
        value = existing(reader, key, write, load)?;
    }
    let key_result = key_result(props, conflict, value);
    if read_ts <= lock.for_update_ts {
        return Ok(Acquired::AsItIs(key_result));
    }
    let with_conflict = lock.is_locked_with_conflict;
    let renewed = new_lock(props, read_ts, lock.last_change, with_conflict);
    Ok(Acquired::Lock(renewed, key_result))
}

/// Checks the newest write record of a key that has no conflicting lock. The returned lock is
/// `None` if the key has no value and `lock_only_if_exists` is set.
fn check_newest<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    props: &LockProps<'_>,
    key: &Key,
    should_not_exist: bool,
) -> Result<(Option<Lock>, KeyLocked)> {
    let Some((commit_ts, write)) = reader.seek_write(key, TimeStamp::max())? else {
        let lock = new_lock(props, props.for_update_ts, LastChange::NotExist, false);
        let lock = (!props.lock_only_if_exists).then_some(lock);
        return Ok((lock, key_result(props, None, None)));
    };
    let conflict = (commit_ts > props.for_update_ts).then_some(commit_ts);
    if conflict.is_some() && !props.allow_conflict {
        return Err(write_conflict(props, key, commit_ts, &write)?);
    }
    check_rolled_back(reader, props, key, commit_ts, &write)?;
    if should_not_exist {
        let newest = Some((commit_ts, write.clone()));
        match check_not_exists(reader, key, props.start_ts, &newest) {
            // The statement has not seen this version, and must be retried before a duplicate is
            // reported.
            Err(Error::AlreadyExist { .. }) if conflict.is_some() => {
                return Err(write_conflict(props, key, commit_ts, &write)?);
            }
            checked => checked?,
        }
    }
    let last_change = last_change(commit_ts, &write);
    let (load, start_ts) = (props.need_value || conflict.is_some(), props.start_ts);
    let value = if !(load || props.need_existence) {
        None
    } else {
        match write.write_type {
            WriteType::Put if write.is_valid_at(start_ts) => {
                existing(reader, key, write.clone(), load)?
            }
            WriteType::Put | WriteType::Delete => None,
            WriteType::Lock | WriteType::Rollback => {
                match reader.get_write(key, commit_ts.prev())? {
                    Some((_, below)) => existing(reader, key, below, load)?,
                    None => None,
                }
            }
        }
    };
    if props.lock_only_if_exists && value.is_none() {
        return match conflict {
            // It is unknown whether the key exists for the statement, which must be retried.
            Some(_) => Err(write_conflict(props, key, commit_ts, &write)?),
            None => Ok((None, key_result(props, None, None))),
        };
    }
    let for_update_ts = conflict.unwrap_or(props.for_update_ts);
    let lock = new_lock(props, for_update_ts, last_change, conflict.is_some());
    Ok((Some(lock), key_result(props, conflict, value)))
}

/// A rollback that was written before a late request must win over it.
fn check_rolled_back<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    props: &LockProps<'_>,
    key: &Key,
    commit_ts: TimeStamp,
    write: &Write,
) -> Result<()> {
    let start_ts = props.start_ts;
    let is_rollback =
        |write: &Write| write.write_type == WriteType::Rollback || write.has_overlapped_rollback;
    let rolled_back = if commit_ts > start_ts {
        reader
            .seek_write(key, start_ts)?
            .is_some_and(|(ts, older)| ts == start_ts && is_rollback(&older))
    } else {
        commit_ts == start_ts && is_rollback(write)
    };
    if rolled_back {
        return Err(Error::PessimisticLockRolledBack {
            start_ts,
            key: raw_key(key)?,
        });
    }
    Ok(())
}

/// The value of a data version; empty when only its existence is of interest.
fn existing<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    write: Write,
    load: bool,
) -> Result<Option<Value>> {
    match (write.write_type, load) {
        (WriteType::Put, true) => Ok(Some(reader.load_data(key, write)?)),
        (WriteType::Put, false) => Ok(Some(Value::new())),
        _ => Ok(None),
    }
}

fn key_result(
    props: &LockProps<'_>,
    conflict: Option<TimeStamp>,
    value: Option<Value>,
) -> KeyLocked {
    match conflict {
        Some(commit_ts) => KeyLocked::WithConflict { value, commit_ts },
        None if props.need_value => KeyLocked::Value(value),
        None if props.need_existence => KeyLocked::Existence(value.is_some()),
        None => KeyLocked::Plain,
    }
}

fn new_lock(
    props: &LockProps<'_>,
    for_update_ts: TimeStamp,
    last_change: LastChange,
    with_conflict: bool,
) -> Lock {
    let primary = props.primary.to_vec();
    let mut lock = Lock::new(LockType::Pessimistic, primary, props.start_ts, props.ttl);
    lock.for_update_ts = for_update_ts;
    lock.min_commit_ts = props.min_commit_ts;
    lock.last_change = last_change;
    lock.is_locked_with_conflict = with_conflict;
    lock
}

/// Returns the pointer to the newest data version below the lock.
fn last_change(commit_ts: TimeStamp, write: &Write) -> LastChange {
    // Records at or below one with a GC fence may differ between replicas.
    if write.gc_fence.is_some_and(|fence| !fence.is_zero()) {
        return LastChange::Unknown;
    }
    write.last_change_seen_from_above(commit_ts)
}

fn write_conflict(
    props: &LockProps<'_>,
    key: &Key,
    commit_ts: TimeStamp,
    write: &Write,
) -> Result<Error> {
    Ok(Error::WriteConflict {
        start_ts: props.start_ts,
        conflict_start_ts: write.start_ts,
        conflict_commit_ts: commit_ts,
        key: raw_key(key)?,
        primary: props.primary.to_vec(),
        reason: WriteConflictReason::PessimisticRetry,
    })
}
