//! Commits one key.
//! Must never: write a record for a pessimistic lock, or lose a rollback that is recorded in the
//! lock's `rollback_ts`.

use kv::Snapshot;
use kvproto_core::kvrpcpb::CommitRole;
use mvcc::{Error, MvccTxn, Result, SnapshotReader};
use txn_types::{Key, Lock, LockType, LockValue, TimeStamp, Write, WriteType};

use super::{current_lock, debug_info, raw_key};

/// Commits `key` of the transaction of `txn` at `commit_ts`.
pub(crate) fn commit_key<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    commit_ts: TimeStamp,
    role: CommitRole,
) -> Result<()> {
    // Each command has rejected a request with other timestamps.
    let start_ts = txn.start_ts;
    assert!(
        commit_ts > start_ts,
        "a transaction commits after its start"
    );
    assert_eq!(reader.start_ts(), start_ts);

    match current_lock(txn, reader, key)? {
        Some(LockValue::Exclusive(lock)) if lock.ts == start_ts => {
            check_min_commit_ts(reader, &lock, key, commit_ts)?;

            put_commit_record(txn, key, &lock, commit_ts);
            txn.unlock(key.clone(), start_ts, Some(commit_ts));
            Ok(())
        }
        Some(LockValue::Shared(mut locks)) => {
            let Some(lock) = locks.remove(start_ts) else {
                return check_already_committed(reader, key, commit_ts, role);
            };
            check_min_commit_ts(reader, &lock, key, commit_ts)?;

            put_commit_record(txn, key, &lock, commit_ts);
            txn.put_shared_locks(key.clone(), &locks, Some((start_ts, Some(commit_ts))));
            Ok(())
        }
        _ => check_already_committed(reader, key, commit_ts, role),
    }
}

/// Commits `key` for a resolver, which has found its lock and the commit of its transaction.
///
/// A late copy of a prewrite without a conflict check can lock a committed key again. Only that
/// lock goes. A second commit record would hide newer versions if it had a later timestamp, and the
/// log backup would take it for an ingest if it had the same.
pub(in crate::txn) fn resolve_committed_key<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    commit_ts: TimeStamp,
) -> Result<()> {
    let start_ts = txn.start_ts;

    if has_commit_record(reader, key)?
        && let Some(LockValue::Exclusive(lock)) = current_lock(txn, reader, key)?
        && lock.ts == start_ts
    {
        txn.unlock(key.clone(), start_ts, Some(commit_ts));
        return Ok(());
    }

    commit_key(txn, reader, key, commit_ts, CommitRole::Unknown)
}

/// Asks the client for a timestamp from `min_commit_ts` on, if the commit of `key` would decide its
/// transaction. Any other key must follow a decision that has been made.
pub(in crate::txn) fn reject_if_commit_point<S: Snapshot>(
    txn: &mut MvccTxn,
    reader: &mut SnapshotReader<S>,
    key: &Key,
    commit_ts: TimeStamp,
    min_commit_ts: TimeStamp,
) -> Result<()> {
    let Some(LockValue::Exclusive(mut lock)) = current_lock(txn, reader, key)? else {
        return Ok(());
    };

    // Other locks hold no checkpoint back, so a correct client may be below it.
    let writes_data = matches!(lock.lock_type, LockType::Put | LockType::Delete);
    let is_commit_point =
        lock.ts == txn.start_ts && lock.primary == raw_key(key)? && !lock.use_async_commit;
    if !writes_data || !is_commit_point {
        return Ok(());
    }

    lock.min_commit_ts = lock.min_commit_ts.max(min_commit_ts);
    check_min_commit_ts(reader, &lock, key, commit_ts)
}

/// Writes the commit record for `lock`.
fn put_commit_record(txn: &mut MvccTxn, key: &Key, lock: &Lock, commit_ts: TimeStamp) {
    assert!(
        commit_ts >= lock.min_commit_ts,
        "readers below `min_commit_ts` have passed the lock"
    );

    // A leftover pessimistic lock protects nothing any more, and leaves no record.
    let Some(write_type) = WriteType::from_lock_type(lock.lock_type) else {
        assert_eq!(lock.lock_type, LockType::Pessimistic);
        return;
    };

    let mut write = Write::new(write_type, lock.ts, lock.short_value.clone());
    write.last_change = lock.last_change;
    write.txn_source = lock.txn_source;

    if lock.rollback_ts.contains(&commit_ts) {
        // Another transaction that started exactly here was rolled back under this lock. Nothing
        // newer can have been written to this key since, hence no fence.
        write = write.with_overlapped_rollback(None);
    }

    txn.put_write(key.clone(), commit_ts, write.to_bytes());
}

/// Fails with `CommitTsExpired` if `commit_ts` is below the `min_commit_ts` of `lock`.
fn check_min_commit_ts<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    lock: &Lock,
    key: &Key,
    commit_ts: TimeStamp,
) -> Result<()> {
    if commit_ts >= lock.min_commit_ts {
        return Ok(());
    }

    // On the primary this is expected: a reader pushed it. On another key something went wrong
    // before.
    let raw = raw_key(key)?;
    let mvcc_info = if raw == lock.primary {
        None
    } else {
        Some(debug_info(reader, key)?)
    };
    Err(Error::CommitTsExpired {
        start_ts: lock.ts,
        commit_ts,
        key: raw,
        min_commit_ts: lock.min_commit_ts,
        mvcc_info,
    })
}

/// Checks a key on which the transaction has no lock: an earlier request must have committed it.
fn check_already_committed<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    commit_ts: TimeStamp,
    role: CommitRole,
) -> Result<()> {
    if has_commit_record(reader, key)? {
        return Ok(());
    }

    // A primary may have been rolled back. A secondary is committed only after its primary, so
    // there the loss of the lock is a bug, and the error shows the key's records.
    let mvcc_info = match role {
        CommitRole::Secondary => Some(debug_info(reader, key)?),
        CommitRole::Unknown | CommitRole::Primary => None,
    };
    Err(Error::TxnLockNotFound {
        start_ts: reader.start_ts(),
        commit_ts,
        key: raw_key(key)?,
        mvcc_info,
    })
}

fn has_commit_record<S: Snapshot>(reader: &mut SnapshotReader<S>, key: &Key) -> Result<bool> {
    let record = reader.get_txn_commit_record(key)?;
    Ok(record.committed_at().is_some())
}
