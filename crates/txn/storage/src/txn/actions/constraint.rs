//! The constraint checks of a prewrite: write conflicts, and keys that must not exist.
//! Must never: read locks.

use kv::Snapshot;
use mvcc::{Error, PessimisticLockLoss, Result, SnapshotReader, WriteConflictReason};
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::raw_key;

/// The newest write record of a key with its commit timestamp, if there is one.
pub(crate) type NewestWrite = Option<(TimeStamp, Write)>;

/// The rule that determines which write records conflict with a prewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConflictRule {
    /// Every record after `start_ts`.
    Optimistic,
    /// Every commit after the last statement of a pessimistic transaction. The transaction did not
    /// lock the key, because its other locks protect it.
    NotLocked {
        /// The timestamp of the last statement.
        for_update_ts: TimeStamp,
    },
    /// Every record after `start_ts`, in a pessimistic transaction that deferred the constraint
    /// check of the key.
    Deferred,
}

/// Rejects the prewrite of `key` if a write record conflicts with it, or if the transaction was
/// rolled back on the key. Otherwise returns the newest relevant record, of any type.
pub(crate) fn check_newer_version<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    primary: &[u8],
    rule: ConflictRule,
) -> Result<NewestWrite> {
    let start_ts = reader.start_ts();
    let mut seek_ts = TimeStamp::max();

    while let Some((commit_ts, write)) = reader.seek_write(key, seek_ts)? {
        let is_rollback = write.write_type == WriteType::Rollback;
        let reason = match rule {
            _ if commit_ts == start_ts && (is_rollback || write.has_overlapped_rollback) => {
                WriteConflictReason::SelfRolledBack
            }
            ConflictRule::Optimistic if commit_ts > start_ts => WriteConflictReason::Optimistic,
            ConflictRule::Deferred if commit_ts > start_ts => {
                WriteConflictReason::LazyUniquenessCheck
            }
            ConflictRule::NotLocked { for_update_ts } if commit_ts > for_update_ts => {
                if is_rollback {
                    // A rollback changes no data.
                    seek_ts = commit_ts.prev();
                    continue;
                }
                return Err(Error::PessimisticLockNotFound {
                    start_ts,
                    key: raw_key(key)?,
                    reason: PessimisticLockLoss::NonLockKeyConflict,
                });
            }
            _ => return Ok(Some((commit_ts, write))),
        };

        return Err(Error::WriteConflict {
            start_ts,
            conflict_start_ts: write.start_ts,
            conflict_commit_ts: commit_ts,
            key: raw_key(key)?,
            primary: primary.to_vec(),
            reason,
        });
    }
    Ok(None)
}

/// Fails with `AlreadyExist` if `key` exists at `start_ts`, given its newest record.
pub(crate) fn check_not_exists<S: Snapshot>(
    reader: &mut SnapshotReader<S>,
    key: &Key,
    start_ts: TimeStamp,
    newest: &NewestWrite,
) -> Result<()> {
    let Some((commit_ts, write)) = newest else {
        return Ok(());
    };

    let exists = match write.write_type {
        WriteType::Put => write.is_valid_at(start_ts),
        WriteType::Delete => false,
        // A fenced record stands for a key whose history was collected: nothing below it counts
        // either.
        WriteType::Lock | WriteType::Rollback => {
            write.is_valid_at(start_ts)
                && reader
                    .get_write(key, commit_ts.prev())?
                    .is_some_and(|(_, below)| below.write_type == WriteType::Put)
        }
    };

    if exists {
        Err(Error::AlreadyExist { key: raw_key(key)? })
    } else {
        Ok(())
    }
}
