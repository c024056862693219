//! A scanned key range and its size at that time.
//!
//! A large, mostly idle store has a cooldown between two full passes. Garbage in a write-heavy
//! range, such as a few hot keys, must not wait for it to end. No engine reports how much garbage a
//! range holds, but it does report the size of the range, and garbage increases that.
//!
//! `pass` defines how much of a range must be removed before it is compacted.

use std::ops::Range;

use engine_traits::{Cf, KvEngine};

use crate::pass::Data;

/// A range has grown significantly when it has grown by its size divided by this.
const GROWTH: u64 = 10;

/// A scanned range whose growth is tracked.
pub(crate) struct TrackedRange {
    pub(crate) data: Data,
    /// The range of engine keys that the pass returned.
    pub(crate) range: Range<Vec<u8>>,
    /// The smallest size seen since the scan.
    bytes: u64,
}

impl TrackedRange {
    /// Starts tracking a range that was just scanned.
    pub(crate) fn new<E: KvEngine>(
        engine: &E,
        data: Data,
        range: Range<Vec<u8>>,
    ) -> engine_traits::Result<Self> {
        let bytes = bytes_of(engine, data, &range)?;
        Ok(TrackedRange { data, range, bytes })
    }

    /// Returns whether the range has grown significantly since the scan.
    pub(crate) fn has_grown<E: KvEngine>(&mut self, engine: &E) -> engine_traits::Result<bool> {
        let bytes = bytes_of(engine, self.data, &self.range)?;
        self.bytes = self.bytes.min(bytes);
        Ok(bytes > self.bytes + self.bytes / GROWTH)
    }
}

/// Returns the column families from which a pass deletes.
pub(crate) fn files_of(data: Data) -> &'static [Cf] {
    match data {
        Data::Transactions => &[Cf::Write, Cf::Default],
        Data::RawVersions => &[Cf::Default],
    }
}

fn bytes_of<E: KvEngine>(
    engine: &E,
    data: Data,
    range: &Range<Vec<u8>>,
) -> engine_traits::Result<u64> {
    let each = files_of(data).iter();
    each.map(|cf| engine.approximate_size(*cf, &range.start, &range.end))
        .sum()
}
