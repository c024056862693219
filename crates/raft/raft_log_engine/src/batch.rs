//! A batch of changes to the logs of several regions, written atomically.

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;

use crate::{Error, Result};

/// The maximum payload of a batch. Offsets within a batch have 32 bits, and reading one entry also
/// reads its neighbours.
const BYTES_MAX: usize = 1 << 30;

/// A change to one region's log.
#[derive(Clone, Debug, PartialEq)]
pub enum LogChange {
    /// Appends entries without a gap among or before them. Existing entries at or after their first
    /// index are truncated.
    Append(Vec<Entry>),
    /// Replaces the Raft state.
    State(RaftLocalState),
    /// Removes the entries before this index. A log that becomes empty can continue at any index.
    Compact(u64),
    /// Removes all entries and the Raft state.
    Remove,
}

/// Changes to the logs of several regions, applied in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogBatch {
    changes: Vec<(u64, LogChange)>,
    bytes: usize,
}

/// Returns the payload size of an entry in bytes, which is what the size limits count.
pub(crate) fn payload(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len()
}

impl LogBatch {
    /// Adds a change to the log of `region_id`. An append without entries is ignored.
    ///
    /// # Panics
    ///
    /// Panics if `region_id` is 0, which no region has.
    pub fn push(&mut self, region_id: u64, change: LogChange) {
        assert_ne!(region_id, 0, "no region has this id: {change:?}");
        if let LogChange::Append(entries) = &change {
            if entries.is_empty() {
                return;
            }
            self.bytes += entries.iter().map(payload).sum::<usize>();
        }
        self.changes.push((region_id, change));
    }

    /// Returns whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the total payload of the entries in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks the size limit. Every log calls this before it writes.
    pub(crate) fn check_bytes(&self) -> Result<()> {
        let (bytes, most) = (self.bytes, BYTES_MAX);
        if bytes > most {
            return Err(Error::TooLarge { bytes, most });
        }
        Ok(())
    }

    /// Returns the changes with their region ids.
    #[must_use]
    pub fn changes(&self) -> &[(u64, LogChange)] {
        &self.changes
    }

    /// Consumes the batch and returns its changes with their region ids.
    #[must_use]
    pub(crate) fn into_changes(self) -> Vec<(u64, LogChange)> {
        self.changes
    }
}
