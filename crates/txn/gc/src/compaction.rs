//! Gathers adjacent ranges that GC has thinned out, so that one compaction frees them all.
//!
//! A compaction has a fixed cost, however small its range is: RocksDB flushes its memtables, and
//! merges level 0 with all of the base level. Under load that is several times the work on one
//! range.

use std::ops::Range;

use engine_traits::KvEngine;

use crate::pass::Data;
use crate::tracked_range::{TrackedRange, cfs_to_compact};

/// The size at which a batch is compacted. A compaction cannot be interrupted, so a shutdown waits
/// for it.
pub(crate) const BATCH_BYTES: u64 = 1 << 30;

/// Adjacent ranges that wait for their compaction.
pub(crate) struct CompactionBatch {
    data: Data,
    range: Range<Vec<u8>>,
    bytes: u64,
}

impl CompactionBatch {
    /// Returns an empty batch that can take `first`.
    pub(crate) fn starting_at(first: &TrackedRange) -> Self {
        let start = &first.range.start;

        CompactionBatch {
            data: first.data,
            range: start.clone()..start.clone(),
            bytes: 0,
        }
    }

    /// Returns whether `next` begins where the batch ends.
    pub(crate) fn is_followed_by(&self, next: &TrackedRange) -> bool {
        self.data == next.data && self.range.end == next.range.start
    }

    pub(crate) fn push(&mut self, next: &TrackedRange) {
        assert!(self.is_followed_by(next), "a batch must have no gap");

        self.range.end.clone_from(&next.range.end);
        self.bytes += next.bytes();
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn contains(&self, tracked: &TrackedRange) -> bool {
        self.data == tracked.data && self.range.contains(&tracked.range.start)
    }

    pub(crate) fn compact<E: KvEngine>(&self, engine: &E) -> engine_traits::Result<()> {
        let Range { start, end } = &self.range;

        for cf in cfs_to_compact(engine, self.data, &self.range)? {
            engine.compact_range(*cf, Some(start), Some(end))?;
        }
        Ok(())
    }
}
