//! Rolls back one key, with or without its lock.
//!
//! A rollback leaves a record at the transaction's `start_ts`, so that a delayed prewrite fails.
//! Rollback records are collapsed where possible: a newer one makes an older *unprotected* one
//! redundant, because a delayed prewrite conflicts with the newest record. A *protected* record is
//! kept, because it determines the status of its transaction.
//!
//! If another transaction committed exactly at that timestamp, the rollback is stored as an
//! overlapped rollback flag in that commit record, with a GC fence that names the next newer
//! version. GC is not ordered with this rewrite, so the rewrite restores the record on a replica
//! that has collected it, and the fence makes readers ignore it.
//!
//! A rollback record points to the newest data version below it, so that readers of a key with many
//! rollbacks need not scan all of them, or the tombstones that collapsing has left ([`Below`]).
//!
//! Must never: overwrite another transaction's commit record with a rollback record, or roll back a
//! committed transaction.

use concurrency_manager::ConcurrencyManager;
use kv::Snapshot;
use mvcc::{Error, MvccTxn, OverlappedWrite, Result, SnapshotReader, TxnCommitRecord};
use txn_types::{
    Key, LastChange, Lock, LockType, LockValue, Protected, TimeStamp, Write, WriteType,
};

use super::{current_lock, key_is_locked, raw_key};

/// Whether to remove the previous unprotected rollback record of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Collapse {
    /// Remove it.
    Yes,
    /// Keep it.
    No,
}

/// Whether the newest data version below a rollback record is final, so that the record can point
/// to it.
///
/// It is final if no transaction can still commit between the two:
/// 1. No other transaction holds a lock on the key now. One that does may already have its commit
///    timestamp.
/// 2. A later async commit or 1PC computes its commit timestamp above `max_ts`, which is raised to
///    the record's timestamp while the latch of the key is held.
/// 3. A later 2PC fetches its commit timestamp after its prewrite, hence after the record's
///    timestamp was allocated. (Most find the record, which is newer than their start, and fail.)
#[derive(Clone, Copy)]
pub(crate) enum Below<'a> {
    /// It is final once `max_ts` of this concurrency manager is raised.
    Stays(&'a ConcurrencyManager),
    /// Another transaction may still commit below the record.
    MayChange,
}

impl Below<'_> {
    /// Returns the last-change pointer for a record of `key` at `start_ts`. `previous` is the next
    /// older record.
    fn last_change<S: Snapshot>(
        self,
        reader: &mut SnapshotReader<S>,
        key: &Key,
        start_ts: TimeStamp,
        previous: Option<&(TimeStamp, Write)>,
    ) -> Result<LastChange> {
        let Below::Stays(concurrency_manager) = self else {
            return Ok(LastChange::Unknown);
        };
        // If the timestamp exceeds the `max_ts` limit, the rollback goes without a pointer.
        let raised = concurrency_manager.update_max_ts(start_ts, "rollback");
        let Some((ts, write)) = previous else {
            return Ok(raised.map_or(LastChange::Unknown, |()| LastChange::NotExist));
        };
        let is_fenced = write.gc_fence.is_some_and(|fence| !fence.is_zero());
        if raised.is_err() || is_fenced {
            return Ok(LastChange::Unknown);
        }
        let known = write.last_change_seen_from_above(*ts);
        if known != LastChange::Unknown {
            return Ok(known);
        }
        // The previous record has no pointer, so scan for the data version.
        let found = reader.get_write(key, *ts)?;
        Ok(
            found.map_or(LastChange::Unknown, |(ts, _)| LastChange::Exist {
                ts,
                versions: 2,
            }),
        )
    }
}

/// The action to take when a transaction has neither a lock nor a record on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingLockAction {
    /// Fail with `TxnNotFound`.
    ReturnError,
    /// Write a protected rollback record.
    ProtectedRollback,
    /// Write a rollback record that may be collapsed.
    Rollback,
}

/// The status of a transaction according to one of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingLockStatus {
    /// It committed.
    Committed(TimeStamp),
    /// It was rolled back before.
    RolledBack,
    /// There was no trace of it; a rollback record is written now.
    RollbackWritten,
    /// There was no trace of it, and it was left alone.
    DoNothing,
}

/// Removes the transaction's own exclusive lock and leaves a rollback record.
///
/// The record is protected if the lock is the primary, which determines the transaction's status,
/// or was written by a flush.
pub(crate) fn rollback_lock<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    lock: &Lock,
    collapse: Collapse,
    concurrency_manager: &ConcurrencyManager,
) -> Result<()> {
    let overlapped = match reader.get_txn_commit_record(key)? {
        TxnCommitRecord::SingleRecord { write, .. } if write.write_type != WriteType::Rollback => {
            return Err(Error::Inconsistent {
                start_ts: lock.ts,
                key: raw_key(key)?,
                detail: "a commit record exists beside the lock",
            });
        }
        TxnCommitRecord::SingleRecord { .. } | TxnCommitRecord::OverlappedRollback { .. } => {
            txn.unlock(key.clone(), lock.ts, None);
            return Ok(());
        }
        TxnCommitRecord::None { overlapped } => overlapped,
    };
    if lock.lock_type == LockType::Put && lock.short_value.is_none() {
        txn.delete_value(key.clone(), lock.ts);
    }
    let protected = key.is_encoded_from(&lock.primary) || lock.generation > 0;
    let record = RollbackRecord {
        start_ts: lock.ts,
        protected: protected.into(),
        overlapped,
    };
    let below = Below::Stays(concurrency_manager);
    leave_record(txn, reader, key, record, collapse, below)?;
    txn.unlock(key.clone(), lock.ts, None);
    Ok(())
}

/// Takes the transaction out of a container of shared locks and leaves an unprotected rollback
/// record.
fn rollback_shared_member<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    mut locks: txn_types::SharedLocks,
    collapse: Collapse,
) -> Result<()> {
    let start_ts = txn.start_ts;
    match reader.get_txn_commit_record(key)? {
        TxnCommitRecord::SingleRecord { write, .. } if write.write_type != WriteType::Rollback => {
            return Err(Error::Inconsistent {
                start_ts,
                key: raw_key(key)?,
                detail: "a commit record exists beside the shared lock",
            });
        }
        TxnCommitRecord::SingleRecord { .. } | TxnCommitRecord::OverlappedRollback { .. } => {}
        TxnCommitRecord::None { overlapped } => {
            let record = RollbackRecord {
                start_ts,
                protected: Protected::No,
                overlapped,
            };
            leave_record(txn, reader, key, record, collapse, Below::MayChange)?;
        }
    }
    locks.remove(start_ts);
    txn.put_shared_locks(key.clone(), &locks, Some((start_ts, None)));
    Ok(())
}

/// Determines the status of the transaction on a key where it holds no lock, and applies the
/// [`MissingLockAction`] if it has no record either. `found` is another transaction's lock on the
/// key. `concurrency_manager` is that of the store: see [`Below`].
pub(crate) fn rollback_missing_lock<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    found: Option<LockValue>,
    action: MissingLockAction,
    resolving_pessimistic_lock: bool,
    concurrency_manager: &ConcurrencyManager,
) -> Result<MissingLockStatus> {
    let start_ts = txn.start_ts;
    let overlapped = match reader.get_txn_commit_record(key)? {
        TxnCommitRecord::SingleRecord { commit_ts, write } => {
            return Ok(match write.write_type {
                WriteType::Rollback => MissingLockStatus::RolledBack,
                _ => MissingLockStatus::Committed(commit_ts),
            });
        }
        TxnCommitRecord::OverlappedRollback { .. } => return Ok(MissingLockStatus::RolledBack),
        TxnCommitRecord::None { overlapped } => overlapped,
    };
    let protected = match action {
        MissingLockAction::ReturnError => {
            return Err(Error::TxnNotFound {
                start_ts,
                key: raw_key(key)?,
            });
        }
        // The transaction may be alive with its primary moved elsewhere: a record here would kill
        // it.
        _ if resolving_pessimistic_lock => return Ok(MissingLockStatus::DoNothing),
        MissingLockAction::ProtectedRollback => Protected::Yes,
        MissingLockAction::Rollback => Protected::No,
    };
    let below = match &found {
        None => Below::Stays(concurrency_manager),
        Some(_) => Below::MayChange,
    };
    let collapse = match protected {
        Protected::No => Collapse::Yes,
        Protected::Yes => Collapse::No,
    };
    if protected == Protected::Yes
        && overlapped.is_none()
        && let Some(LockValue::Exclusive(lock)) = found
    {
        remember_under_lock(txn, key, lock, start_ts);
    }

    let record = RollbackRecord {
        start_ts,
        protected,
        overlapped,
    };
    leave_record(txn, reader, key, record, collapse, below)?;
    Ok(MissingLockStatus::RollbackWritten)
}

/// Removes the transaction's own pessimistic lock from a secondary key, and leaves a protected
/// rollback record unless the transaction already has a record there.
pub(crate) fn rollback_pessimistic_secondary<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    concurrency_manager: &ConcurrencyManager,
) -> Result<MissingLockStatus> {
    let start_ts = txn.start_ts;
    let status = match reader.get_txn_commit_record(key)? {
        TxnCommitRecord::None { overlapped } => {
            let record = RollbackRecord {
                start_ts,
                protected: Protected::Yes,
                overlapped,
            };
            let below = Below::Stays(concurrency_manager);
            leave_record(txn, reader, key, record, Collapse::Yes, below)?;
            MissingLockStatus::RollbackWritten
        }
        // A stale request locked the key again after the transaction had ended.
        determined => match determined.committed_at() {
            Some(commit_ts) => MissingLockStatus::Committed(commit_ts),
            None => MissingLockStatus::RolledBack,
        },
    };
    txn.unlock(key.clone(), start_ts, None);
    Ok(status)
}

/// Rolls the transaction back on `key`, whether or not its lock exists.
///
/// Fails with `KeyIsLocked` if the lock has not expired at `current_ts`. Zero rolls back regardless
/// of the TTL.
pub(crate) fn rollback_key<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    current_ts: TimeStamp,
    action: MissingLockAction,
    collapse: Collapse,
    concurrency_manager: &ConcurrencyManager,
) -> Result<MissingLockStatus> {
    let start_ts = txn.start_ts;
    let found = current_lock(txn, reader, key)?;
    let alive = |lock: &Lock| {
        !current_ts.is_zero()
            && start_ts.physical().saturating_add(lock.ttl) >= current_ts.physical()
    };
    match found {
        Some(LockValue::Exclusive(lock)) if lock.ts == start_ts => {
            if alive(&lock) {
                return Err(key_is_locked(lock, key));
            }
            rollback_lock(txn, reader, key, &lock, collapse, concurrency_manager)?;
            Ok(MissingLockStatus::RollbackWritten)
        }
        Some(LockValue::Shared(locks)) if locks.contains(start_ts) => {
            if locks.get(start_ts).is_some_and(alive) {
                return Err(key_is_locked(LockValue::Shared(locks), key));
            }
            rollback_shared_member(txn, reader, key, locks, collapse)?;
            Ok(MissingLockStatus::RollbackWritten)
        }
        found => rollback_missing_lock(txn, reader, key, found, action, false, concurrency_manager),
    }
}

/// The rollback record that a transaction is to leave on a key.
struct RollbackRecord {
    start_ts: TimeStamp,
    protected: Protected,
    /// Another transaction's commit record at `start_ts`, where this record would go.
    overlapped: Option<OverlappedWrite>,
}

/// Writes a rollback record, or sets the overlapped rollback flag on another transaction's record
/// at that timestamp. With [`Collapse::Yes`], removes the previous record if it is an unprotected
/// rollback.
fn leave_record<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    record: RollbackRecord,
    collapse: Collapse,
    below: Below<'_>,
) -> Result<()> {
    let start_ts = record.start_ts;
    let previous = reader.seek_write(key, start_ts)?;
    if collapse == Collapse::Yes {
        collapse_record(txn, key, previous.as_ref());
    }
    let write = match (record.overlapped, record.protected) {
        (None, protected) => {
            let mut write = Write::new_rollback(start_ts, protected);
            write.last_change = below.last_change(reader, key, start_ts, previous.as_ref())?;
            write
        }
        (Some(overlapped), Protected::Yes) => overlapped
            .write
            .with_overlapped_rollback(Some(overlapped.gc_fence)),
        (Some(_), Protected::No) => return Ok(()),
    };
    txn.put_write(key.clone(), start_ts, write.to_bytes());
    Ok(())
}

/// Adds `start_ts` to the `rollback_ts` of another transaction's lock, which may still commit
/// exactly there and overwrite the rollback record. Its commit then sets the overlapped rollback
/// flag.
fn remember_under_lock(txn: &mut MvccTxn, key: &Key, mut lock: Lock, start_ts: TimeStamp) {
    if lock.use_async_commit && lock.ts != start_ts && start_ts >= lock.min_commit_ts {
        lock.rollback_ts.push(start_ts);
        txn.put_lock(key.clone(), &lock);
    }
}

/// Removes the next record below the rollback of the transaction, if it is that of an unprotected
/// rollback.
pub(in crate::txn) fn collapse_below<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
) -> Result<()> {
    let previous = reader.seek_write(key, txn.start_ts)?;
    collapse_record(txn, key, previous.as_ref());
    Ok(())
}

fn collapse_record(txn: &mut MvccTxn, key: &Key, record: Option<&(TimeStamp, Write)>) {
    if let Some((ts, write)) = record
        && write.write_type == WriteType::Rollback
        && !write.is_protected_rollback()
    {
        txn.delete_write(key.clone(), *ts);
    }
}
