//! The empty spans of an engine as a region sees them: without the data prefix, and only within its
//! bounds.

use engine_traits::{EngineRange, ScanFrom, SnapshotSpans};
use keys::DATA_PREFIX_KEY;
use txn_types::TimeStamp;

/// A range of a region's keys. An absent bound is that of the scan, or else of the region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyBounds<K> {
    /// Inclusive.
    pub lower: Option<K>,
    /// Exclusive.
    pub upper: Option<K>,
}

/// The result of [`Snapshot::empty_spans`](crate::Snapshot::empty_spans).
#[derive(Clone, Copy)]
pub struct RegionSpans<'a> {
    pub(crate) spans: SnapshotSpans<'a>,
    /// The engine keys of the region's bounds.
    pub(crate) lower: &'a [u8],
    pub(crate) upper: &'a [u8],
}

impl RegionSpans<'_> {
    /// Returns `None` if the region has no key of `range`.
    fn engine_range(self, range: &KeyBounds<&[u8]>) -> Option<EngineRange> {
        let lower = range.lower.map(keys::data_key);
        let upper = range.upper.map(keys::data_key);

        let start = lower.filter(|key| key.as_slice() > self.lower);
        let end = upper.filter(|key| key.as_slice() < self.upper);

        let start = start.unwrap_or_else(|| self.lower.to_vec());
        let end = end.unwrap_or_else(|| self.upper.to_vec());
        (start < end).then_some(start..end)
    }

    /// Returns the first few spans that a scan of `range` at `ts` may skip, in ascending order.
    #[must_use]
    pub fn find(
        self,
        range: &KeyBounds<&[u8]>,
        ts: TimeStamp,
        from: ScanFrom,
    ) -> Vec<KeyBounds<Vec<u8>>> {
        if !self.spans.is_used() {
            return Vec::new();
        }
        let Some(scanned) = self.engine_range(range) else {
            return Vec::new();
        };

        let without_prefix = |key: &[u8]| key[DATA_PREFIX_KEY.len()..].to_vec();
        let clamp = |span: EngineRange| KeyBounds {
            lower: (span.start > scanned.start).then(|| without_prefix(&span.start)),
            upper: (span.end < scanned.end).then(|| without_prefix(&span.end)),
        };

        let spans = self
            .spans
            .find(&scanned.start..&scanned.end, ts.into_inner(), from);
        spans.into_iter().map(clamp).collect()
    }

    /// Reports that no key of the region in `range` has a value at `ts`, nor a record above it. The
    /// scan has passed `cost` entries or keys to find that out.
    pub fn report(self, range: &KeyBounds<&[u8]>, ts: TimeStamp, cost: u64) {
        if let Some(empty) = self.engine_range(range) {
            self.spans
                .report(&empty.start..&empty.end, ts.into_inner(), cost);
        }
    }
}
