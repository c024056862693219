//! Finds the commit or rollback record of a transaction on a key.

use kv::Snapshot;
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::SnapshotReader;
use crate::Result;

/// A commit record of another transaction at the timestamp at which this transaction started: a
/// rollback record of this transaction would overwrite it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverlappedWrite {
    /// The record.
    pub write: Write,
    /// Commit timestamp of the next newer data version, zero when there is none. The fence of the
    /// record when it is rewritten to fold the rollback in.
    pub gc_fence: TimeStamp,
}

/// The status of a transaction according to the write records of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnCommitRecord {
    /// The transaction has no record on the key.
    None {
        /// Another transaction's record at the timestamp where the rollback record would go.
        overlapped: Option<OverlappedWrite>,
    },
    /// The transaction has its own commit or rollback record.
    SingleRecord {
        /// The timestamp of the record; for a rollback, the start timestamp.
        commit_ts: TimeStamp,
        /// The record.
        write: Write,
    },
    /// It was rolled back, which is noted on the record of another transaction.
    OverlappedRollback {
        /// The timestamp of that record, which is the start timestamp of this transaction.
        commit_ts: TimeStamp,
    },
}

impl TxnCommitRecord {
    /// Returns the timestamp and type of the record, if there is one.
    #[must_use]
    pub fn status(&self) -> Option<(TimeStamp, WriteType)> {
        match self {
            Self::None { .. } => None,
            Self::SingleRecord { commit_ts, write } => Some((*commit_ts, write.write_type)),
            // It is noted on another transaction's record, and has no write type of its own.
            Self::OverlappedRollback { commit_ts } => Some((*commit_ts, WriteType::Rollback)),
        }
    }

    /// Returns the commit timestamp, if the transaction committed.
    #[must_use]
    pub fn committed_at(&self) -> Option<TimeStamp> {
        match self.status() {
            Some((_, WriteType::Rollback)) | None => None,
            Some((commit_ts, _)) => Some(commit_ts),
        }
    }
}

impl<S: Snapshot> SnapshotReader<S> {
    /// Scans the write records of `key`, from the newest down to this transaction's `start_ts`, for
    /// its commit or rollback record.
    pub fn get_txn_commit_record(&mut self, key: &Key) -> Result<TxnCommitRecord> {
        let start_ts = self.start_ts;

        // Skip the records that other transactions wrote after this one started. The oldest data
        // version among them is the GC fence of a record at `start_ts`.
        let mut gc_fence = TimeStamp::zero();
        let mut next_record = self.seek_write(key, TimeStamp::max())?;
        while let Some((record_ts, record)) = &next_record
            && *record_ts > start_ts
            && record.start_ts != start_ts
        {
            if record.write_type.is_data() {
                gc_fence = *record_ts;
            }
            next_record = self.seek_write(key, record_ts.prev())?;
        }

        // The record at which the scan has stopped decides.
        let Some((commit_ts, write)) = next_record else {
            return Ok(TxnCommitRecord::None { overlapped: None });
        };
        let is_own = write.start_ts == start_ts;
        let is_older = commit_ts < start_ts;

        let found = if is_own {
            TxnCommitRecord::SingleRecord { commit_ts, write }
        } else if is_older {
            TxnCommitRecord::None { overlapped: None }
        } else if write.has_overlapped_rollback {
            TxnCommitRecord::OverlappedRollback { commit_ts }
        } else {
            // Another transaction has committed at `start_ts`, where a rollback record would go.
            let overlapped = Some(OverlappedWrite { write, gc_fence });
            TxnCommitRecord::None { overlapped }
        };
        Ok(found)
    }
}
