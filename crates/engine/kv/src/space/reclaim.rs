//! Decides which destroyed ranges are worth a compaction.
//!
//! A compaction rewrites every SST that overlaps its range, however few of the keys are deleted.
//! So a range is compacted only if it makes up a useful share of those SSTs. Adjacent ranges, such
//! as the partitions of a table, count together. The rest is left to the engine's own compactions.

use std::collections::VecDeque;

use engine_traits::{Cf, EngineRange, KvEngine, Result};

/// A range that takes less space in a column family is not compacted.
const RANGE_BYTES_MIN: u64 = 1 << 20;

/// A compaction may read this many bytes for each byte that it frees.
const INPUT_PER_FREED_BYTE_MAX: u64 = 8;

/// The number of uncompacted ranges that are remembered.
const UNCOMPACTED_MAX: usize = 256;

/// Frees the space of destroyed ranges.
#[derive(Default)]
pub(super) struct Reclaimer {
    /// The ranges that were too small so far, from the oldest to the newest. No two are adjacent.
    uncompacted: VecDeque<EngineRange>,
}

impl Reclaimer {
    /// Compacts a range that was just destroyed, together with its neighbours, if that is worth it.
    pub(super) fn reclaim(&mut self, engine: &impl KvEngine, range: EngineRange) -> Result<()> {
        let range = self.merge_with_neighbours(range);

        let mut cfs = Vec::new();
        for cf in Cf::DATA {
            let estimate = engine.estimate_compaction(cf, &range.start, &range.end)?;
            let useful_bytes = RANGE_BYTES_MIN.max(estimate.input_bytes / INPUT_PER_FREED_BYTE_MAX);
            if estimate.range_bytes >= useful_bytes {
                cfs.push(cf);
            }
        }

        if cfs.is_empty() {
            if self.uncompacted.len() == UNCOMPACTED_MAX {
                self.uncompacted.pop_front();
            }
            self.uncompacted.push_back(range);
            return Ok(());
        }

        // The column families share the WAL, which holds the data too until all are flushed.
        engine.flush(&Cf::ALL)?;
        for cf in cfs {
            engine.compact_range(cf, Some(&range.start), Some(&range.end))?;
        }
        Ok(())
    }

    fn merge_with_neighbours(&mut self, mut range: EngineRange) -> EngineRange {
        for other in std::mem::take(&mut self.uncompacted) {
            if other.start <= range.end && range.start <= other.end {
                range = range.start.min(other.start)..range.end.max(other.end);
            } else {
                self.uncompacted.push_back(other);
            }
        }
        range
    }
}
