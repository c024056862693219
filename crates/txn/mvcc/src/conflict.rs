//! Checks whether a lock blocks a read.
//!
//! A container of shared locks never does: it only excludes writers. So the check applies to single
//! locks only.

use kvproto_core::kvrpcpb;
use txn_types::{Key, Lock, LockType, TimeStamp, TsSet};

use crate::{Error, Result, WriteConflictReason};

/// The isolation level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IsolationLevel {
    /// The committed state at the read's timestamp.
    #[default]
    Si,
    /// Read committed: locks are ignored.
    Rc,
    /// Read committed, but fails if a version or lock is newer than the read's timestamp.
    RcCheckTs,
}

impl From<kvrpcpb::IsolationLevel> for IsolationLevel {
    fn from(level: kvrpcpb::IsolationLevel) -> Self {
        match level {
            kvrpcpb::IsolationLevel::SI => Self::Si,
            kvrpcpb::IsolationLevel::RC => Self::Rc,
            kvrpcpb::IsolationLevel::RCCheckTS => Self::RcCheckTs,
        }
    }
}

/// Whether the read is served by a replica that is not the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaRead {
    /// By the leader.
    #[default]
    No,
    /// By a follower or learner.
    Yes,
}

/// Returns `Ok` if a read of `key` at `ts` may ignore `lock`, and otherwise the error to report.
///
/// `key` carries no timestamp. `bypass` holds the transactions whose locks the client has resolved:
/// they will commit after `ts`, or were rolled back.
pub fn check_lock_conflict(
    lock: &Lock,
    key: &Key,
    ts: TimeStamp,
    isolation: IsolationLevel,
    bypass: &TsSet,
    replica_read: ReplicaRead,
) -> Result<()> {
    match isolation {
        IsolationLevel::Rc => Ok(()),
        IsolationLevel::Si => check_snapshot(lock, key, ts, bypass, replica_read),
        IsolationLevel::RcCheckTs => check_nothing_newer(lock, key, ts, bypass),
    }
}

/// Whether a commit of the lock leaves the data as it is.
fn changes_nothing(lock: &Lock) -> bool {
    matches!(lock.lock_type, LockType::Lock | LockType::Pessimistic)
}

fn check_snapshot(
    lock: &Lock,
    key: &Key,
    ts: TimeStamp,
    bypass: &TsSet,
    replica_read: ReplicaRead,
) -> Result<()> {
    // A lock that will commit above the read, or changes nothing, is invisible anyway.
    if lock.ts > ts || changes_nothing(lock) || lock.min_commit_ts > ts || bypass.contains(lock.ts)
    {
        return Ok(());
    }

    // A lock without `min_commit_ts` lets no reader pass. Its transaction may have validated its
    // reads at a commit timestamp, and then precedes writes that this reader has already seen.
    let is_pushable = !lock.min_commit_ts.is_zero();

    // A read of the latest version may return what is committed so far if the transaction can still
    // commit later. Only the primary lock shows that, and not for async commit, where the locks
    // alone commit the transaction. On a replica the transaction may have committed meanwhile.
    if ts.is_max()
        && is_pushable
        && replica_read == ReplicaRead::No
        && !lock.use_async_commit
        && key.is_encoded_from(&lock.primary)
    {
        return Ok(());
    }
    let raw = key.to_raw().map_err(Error::InvalidKey)?;
    Err(Error::KeyIsLocked(Box::new(
        lock.clone().into_lock_info(raw),
    )))
}

fn check_nothing_newer(lock: &Lock, key: &Key, ts: TimeStamp, bypass: &TsSet) -> Result<()> {
    if changes_nothing(lock) || bypass.contains(lock.ts) {
        return Ok(());
    }
    Err(Error::WriteConflict {
        start_ts: ts,
        conflict_start_ts: lock.ts,
        conflict_commit_ts: TimeStamp::zero(),
        key: key.to_raw().map_err(Error::InvalidKey)?,
        primary: lock.primary.clone(),
        reason: WriteConflictReason::RcCheckTs,
    })
}
