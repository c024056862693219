//! Determines the status of a transaction from its primary key, for a client that has met one of
//! its locks.
//! Must never: roll back an async commit primary without `force_sync_commit`, or a lock that has
//! not expired.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use mvcc::{Error, MvccTxn, Result, SnapshotReader, TxnCommitRecord};
use txn_types::{Key, Lock, LockValue, TimeStamp, WriteType};

use super::raw_key;
use super::rollback::{
    Collapse, MissingLockAction, MissingLockStatus, rollback_lock, rollback_missing_lock,
};

/// The parameters of a transaction status check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusQuery {
    /// The start timestamp of the caller's transaction; zero if it has none, `u64::MAX` if it reads
    /// the latest version.
    pub(crate) caller_start_ts: TimeStamp,
    /// The current timestamp from PD. Zero never expires a lock, `u64::MAX` always does.
    pub(crate) current_ts: TimeStamp,
    /// Treat an async-commit primary as an ordinary one.
    pub(crate) force_sync_commit: bool,
    /// The lock that the caller met is pessimistic.
    pub(crate) resolving_pessimistic_lock: bool,
    /// The key must be the primary of the lock on it.
    pub(crate) verify_is_primary: bool,
    /// The action to take if the key has neither a lock nor a record of the transaction.
    pub(crate) missing_lock: MissingLockAction,
}

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnStatus {
    /// Rolled back before.
    RolledBack,
    /// Its lock had expired; rolled back now.
    TtlExpire,
    /// Its pessimistic lock had expired; the lock is removed, no record is left.
    PessimisticRollBack,
    /// There was no trace of it; a rollback record is written now.
    LockNotExist,
    /// There is no trace of it, and it was left alone.
    LockNotExistDoNothing,
    /// Alive, or an async commit transaction whose status depends on its secondary locks.
    Uncommitted {
        /// Its primary lock as it is now.
        lock: Box<Lock>,
        /// It can no longer commit at or below the caller's start timestamp.
        min_commit_ts_pushed: bool,
    },
    /// Committed.
    Committed {
        /// The commit timestamp.
        commit_ts: TimeStamp,
    },
}

impl From<MissingLockStatus> for TxnStatus {
    fn from(status: MissingLockStatus) -> Self {
        match status {
            MissingLockStatus::Committed(commit_ts) => Self::Committed { commit_ts },
            MissingLockStatus::RolledBack => Self::RolledBack,
            MissingLockStatus::RollbackWritten => Self::LockNotExist,
            MissingLockStatus::DoNothing => Self::LockNotExistDoNothing,
        }
    }
}

/// Checks the status when the primary key has a lock of the transaction. This may roll back an
/// expired lock or push its `min_commit_ts`.
pub(crate) fn check_with_lock<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    lock: Lock,
    query: &StatusQuery,
    concurrency_manager: &ConcurrencyManager,
) -> Result<TxnStatus> {
    if query.verify_is_primary && !key.is_encoded_from(&lock.primary) {
        return check_wrong_primary(txn, reader, key, lock, query, concurrency_manager);
    }
    if lock.use_async_commit && !query.force_sync_commit {
        // The secondaries determine the status, so neither roll back nor push.
        return Ok(TxnStatus::Uncommitted {
            lock: Box::new(lock),
            min_commit_ts_pushed: false,
        });
    }
    if lock.is_pessimistic()
        && lock.is_locked_with_conflict
        && let Some(status) = determined(reader, key)?
    {
        // A stale request locked the key again after the transaction had ended.
        txn.unlock(key.clone(), lock.ts, None);
        return Ok(status);
    }
    let expires_at = lock.ts.physical().saturating_add(lock.ttl);
    if query.current_ts.is_max() || expires_at < query.current_ts.physical() {
        if lock.is_pessimistic() && query.resolving_pessimistic_lock {
            txn.unlock(key.clone(), lock.ts, None);
            return Ok(TxnStatus::PessimisticRollBack);
        }
        let collapse = Collapse::Yes;
        rollback_lock(txn, reader, key, &lock, collapse, concurrency_manager)?;
        return Ok(TxnStatus::TtlExpire);
    }
    Ok(push_min_commit_ts(txn, key, lock, query))
}

/// Checks the status when the primary key has no lock of the transaction. `found` is the lock of
/// other transactions on it, if any.
pub(crate) fn check_without_lock<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    found: Option<LockValue>,
    query: &StatusQuery,
    concurrency_manager: &ConcurrencyManager,
) -> Result<TxnStatus> {
    rollback_missing_lock(
        txn,
        reader,
        key,
        found,
        query.missing_lock,
        query.resolving_pessimistic_lock,
        concurrency_manager,
    )
    .map(Into::into)
}

/// Handles a lock of the transaction that names another key as its primary.
fn check_wrong_primary<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    lock: Lock,
    query: &StatusQuery,
    concurrency_manager: &ConcurrencyManager,
) -> Result<TxnStatus> {
    if query.resolving_pessimistic_lock || !lock.is_pessimistic() {
        return Err(Error::PrimaryMismatch(Box::new(
            lock.into_lock_info(raw_key(key)?),
        )));
    }
    // The caller met a prewritten lock, so the transaction's primary is final and this pessimistic
    // lock is left over from before the primary changed. The write records determine the status,
    // and the stale lock is removed.
    let start_ts = lock.ts;
    let status = check_without_lock(txn, reader, key, None, query, concurrency_manager)?;
    txn.unlock(key.clone(), start_ts, None);
    Ok(status)
}

/// Returns the status recorded in the write records of the key, if any.
fn determined<S: Snapshot>(reader: &mut SnapshotReader<S>, key: &Key) -> Result<Option<TxnStatus>> {
    Ok(match reader.get_txn_commit_record(key)? {
        TxnCommitRecord::SingleRecord { commit_ts, write } => Some(match write.write_type {
            WriteType::Rollback => TxnStatus::RolledBack,
            _ => TxnStatus::Committed { commit_ts },
        }),
        TxnCommitRecord::OverlappedRollback { .. } => Some(TxnStatus::RolledBack),
        TxnCommitRecord::None { .. } => None,
    })
}

/// Pushes `min_commit_ts` above the caller, so that the caller may read past the lock.
fn push_min_commit_ts(
    txn: &mut MvccTxn,
    key: &Key,
    mut lock: Lock,
    query: &StatusQuery,
) -> TxnStatus {
    let caller = query.caller_start_ts;

    // A lock without `min_commit_ts` makes every reader wait, also one of the latest version.
    let is_pushable = !lock.min_commit_ts.is_zero();

    if is_pushable && !caller.is_max() && caller >= lock.min_commit_ts {
        lock.min_commit_ts = caller.next().max(query.current_ts);
        txn.put_lock(key.clone(), &lock);
    }

    let commits_above_caller = !caller.is_zero() && lock.min_commit_ts > caller;
    let min_commit_ts_pushed = is_pushable && (caller.is_max() || commits_above_caller);

    TxnStatus::Uncommitted {
        lock: Box::new(lock),
        min_commit_ts_pushed,
    }
}
