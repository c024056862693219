//! The Raft log trait.
//!
//! Every operation is synchronous, so the caller decides which thread may block. Any number of
//! threads may call concurrently, with one rule: the changes of one region are written
//! sequentially. Only a compaction that keeps the last entry may run concurrently with them.

use std::ops::{Range, RangeInclusive};

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;

use crate::{LogBatch, Result};

/// When a write must be durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The write and all earlier ones are durable when the call returns.
    Synced,
    /// The write becomes durable with the next sync.
    Buffered,
}

/// The Raft logs and Raft states of all regions of a store. Clones share their state.
pub trait RaftLog: Clone + Send + Sync + 'static {
    /// Returns the last written Raft state of a region.
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>>;

    /// Returns the index range of a region's entries, or `None` if it has none.
    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>>;

    /// Returns one entry, or `None` if the log does not have it.
    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>>;

    /// Returns entries from the start of `indexes`: as many as fit into `max_bytes`, but at least
    /// one. An empty range gives no entries.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NoEntry`](crate::Error::NoEntry), which names the first missing index,
    /// unless the log has the entire range.
    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>>;

    /// Like [`entries`](Self::entries), but returns `None` instead of reading from disk.
    fn cached_entries(
        &self,
        _region_id: u64,
        _indexes: Range<u64>,
        _max_bytes: u64,
    ) -> Option<Vec<Entry>> {
        None
    }

    /// Returns the ids of the regions with entries or a Raft state, in ascending order.
    fn regions(&self) -> Vec<u64>;

    /// Writes the batch atomically. Readers see it once the call returns; during the call they may
    /// see a part of it.
    ///
    /// # Errors
    ///
    /// After [`Error::Full`](crate::Error::Full) and [`Error::TooLarge`](crate::Error::TooLarge)
    /// nothing was written. A full disk may be temporary, so the same batch can be retried.
    ///
    /// # Panics
    ///
    /// Panics before anything is written if an append leaves a gap or starts before the first
    /// entry.
    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<()>;

    /// Reclaims the space of removed entries as far as possible. Returns the regions whose old
    /// entries prevent reclaiming more; their logs should be compacted.
    fn reclaim(&self) -> Result<Vec<u64>>;

    /// Reclaims all space of removed entries by rewriting the remaining data. This is worthwhile
    /// when much was removed at once and little is left.
    fn reclaim_all(&self) -> Result<()> {
        self.reclaim().map(drop)
    }

    /// Returns the disk usage in bytes.
    fn disk_usage(&self) -> u64;
}
