//! Estimates the garbage of scanned ranges, to decide what to scan early and what to compact.
//!
//! A large, mostly idle store has a cooldown between two full passes. Garbage in a few hot keys, or
//! from a mass deletion, must not wait for it to end. No engine reports how much garbage a range
//! holds, so there are two signs of it:
//!
//! - The range has grown since its last scan.
//! - That scan had to keep many versions for a safe point that has since been reached.

use std::ops::Range;

use concurrency_manager::SafePoints;
use engine_traits::{Cf, KvEngine};
use txn_types::TimeStamp;

use crate::pass::Data;

/// A range has grown significantly when it has grown by its size divided by this.
const GROWTH: u64 = 10;
/// The same for its records alone. That of a deletion is tiny beside the value that it deletes.
const RECORD_GROWTH: u64 = 4;

/// Records that take less than a range's size divided by this are left to the regular compactions.
const RECORD_SHARE: u64 = 8;

/// The versions that a scan has kept, and that a later safe point makes garbage.
#[derive(Clone, Copy, Default)]
pub(crate) struct FutureGarbage {
    pub(crate) versions: u64,
    safe_point_sum: u128,
}

impl FutureGarbage {
    pub(crate) fn add(&mut self, safe_point: TimeStamp) {
        self.versions += 1;
        self.safe_point_sum += u128::from(safe_point.into_inner());
    }

    /// Returns the mean of their safe points. The lowest would come too early: with a long GC life
    /// time, each safe point would start a scan that removes little.
    pub(crate) fn mean_safe_point(&self) -> Option<TimeStamp> {
        let mean = self.safe_point_sum.checked_div(self.versions.into())?;

        u64::try_from(mean).ok().map(TimeStamp::from)
    }
}

/// The size of a range in the engine.
#[derive(Clone, Copy)]
struct Size {
    all_bytes: u64,
    record_bytes: u64,
}

impl Size {
    fn of<E: KvEngine>(
        engine: &E,
        data: Data,
        range: &Range<Vec<u8>>,
    ) -> engine_traits::Result<Size> {
        let bytes_in = |cf| engine.approximate_size(cf, &range.start, &range.end);

        let record_bytes = match data {
            Data::Transactions => bytes_in(Cf::Write)?,
            Data::RawVersions => 0,
        };

        Ok(Size {
            all_bytes: record_bytes + bytes_in(Cf::Default)?,
            record_bytes,
        })
    }
}

/// A scanned range whose garbage is tracked.
pub(crate) struct TrackedRange {
    pub(crate) data: Data,
    /// The range of engine keys that the pass returned.
    pub(crate) range: Range<Vec<u8>>,
    /// The smallest size seen since the scan.
    smallest: Size,
    /// The safe point at which much of what the scan has kept is garbage.
    rescan_at: Option<TimeStamp>,
}

impl TrackedRange {
    /// Starts tracking a range that was just scanned.
    pub(crate) fn new<E: KvEngine>(
        engine: &E,
        data: Data,
        range: Range<Vec<u8>>,
        rescan_at: Option<TimeStamp>,
    ) -> engine_traits::Result<Self> {
        Ok(TrackedRange {
            smallest: Size::of(engine, data, &range)?,
            data,
            range,
            rescan_at,
        })
    }

    /// Returns the smallest size of the range since its scan.
    pub(crate) fn bytes(&self) -> u64 {
        self.smallest.all_bytes
    }

    /// Counts growth from the current size on. A compaction has shrunk the range.
    pub(crate) fn measure_again<E: KvEngine>(&mut self, engine: &E) -> engine_traits::Result<()> {
        self.smallest = Size::of(engine, self.data, &self.range)?;
        Ok(())
    }

    /// Returns whether the range probably has much garbage at these safe points.
    pub(crate) fn needs_scan<E: KvEngine>(
        &mut self,
        engine: &E,
        safe_points: &SafePoints,
    ) -> engine_traits::Result<bool> {
        // Any other keyspace in the range may have to wait for the full pass.
        let first_key = self.range.start.strip_prefix(keys::DATA_PREFIX_KEY);
        let (_, safe_point) = safe_points.of(first_key.unwrap_or_default());

        if self.rescan_at.is_some_and(|due| due <= safe_point) {
            return Ok(true);
        }

        let size = Size::of(engine, self.data, &self.range)?;
        let smallest = &mut self.smallest;
        smallest.all_bytes = smallest.all_bytes.min(size.all_bytes);
        smallest.record_bytes = smallest.record_bytes.min(size.record_bytes);

        let all_bytes_max = smallest.all_bytes + smallest.all_bytes / GROWTH;
        let record_bytes_max = smallest.record_bytes + smallest.record_bytes / RECORD_GROWTH;
        Ok(size.all_bytes > all_bytes_max || size.record_bytes > record_bytes_max)
    }
}

/// Returns the column families that are worth a compaction after a pass has removed much of
/// `range`.
pub(crate) fn cfs_to_compact<E: KvEngine>(
    engine: &E,
    data: Data,
    range: &Range<Vec<u8>>,
) -> engine_traits::Result<&'static [Cf]> {
    let size = Size::of(engine, data, range)?;

    // Beside large values, an SST of records spans many ranges, and each would rewrite it.
    Ok(match size.record_bytes > size.all_bytes / RECORD_SHARE {
        true => &[Cf::Write, Cf::Default],
        false => &[Cf::Default],
    })
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{WriteBatch as _, WriteOptions};
    use test_case::test_case;

    use super::*;

    #[test_case(100 => vec![Cf::Write, Cf::Default])]
    #[test_case(10_000 => vec![Cf::Default])]
    fn records_are_compacted_unless_the_values_dwarf_them(value_bytes: usize) -> Vec<Cf> {
        let engine = MemEngine::new();

        let mut batch = engine.write_batch();
        batch.put(Cf::Write, b"zk", &[0; 100]);
        batch.put(Cf::Default, b"zk", &vec![0; value_bytes]);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let range = b"za".to_vec()..b"zz".to_vec();
        let cfs = cfs_to_compact(&engine, Data::Transactions, &range);
        cfs.unwrap().to_vec()
    }
}
