//! Validates a batch before it is applied, by tracking each region's index range through it.
//!
//! This is the only place that decides which appends are valid: an implementation may apply a
//! validated batch without further checks. It accesses only the index ranges.

use std::collections::HashMap;
use std::ops::{Range, RangeInclusive};

use kvproto_core::eraftpb::Entry;

use crate::{LogBatch, LogChange};

/// The index range of a region's entries, or `None` if it has none.
pub(crate) type Span = Option<RangeInclusive<u64>>;

/// Tracks the index ranges of regions through the changes of a batch.
pub(crate) struct Spans<F> {
    /// Returns a region's range before the batch.
    stored: F,
    changed: HashMap<u64, Span>,
}

impl<F: Fn(u64) -> Span> Spans<F> {
    pub(crate) fn new(stored: F) -> Self {
        Spans {
            stored,
            changed: HashMap::new(),
        }
    }

    /// Validates the entire batch. See [`follow`](Self::follow).
    pub(crate) fn check(stored: F, batch: &LogBatch) {
        let mut spans = Spans::new(stored);
        for (region_id, change) in batch.changes() {
            spans.follow(*region_id, change);
        }
    }

    /// Returns the region's range before and after the change. An append that leaves a gap or
    /// starts before the first index is a bug in the caller, and panics before anything is written.
    pub(crate) fn follow(&mut self, region_id: u64, change: &LogChange) -> (Span, Span) {
        let span = self.changed.entry(region_id);
        let span = span.or_insert_with(|| (self.stored)(region_id));
        let before = span.clone();
        *span = match change {
            LogChange::Append(entries) => Some(after_append(region_id, &before, entries)),
            LogChange::State(_) => before.clone(),
            LogChange::Compact(first) => {
                let kept = before.as_ref().filter(|span| *first <= *span.end());
                kept.map(|span| *first.max(span.start())..=*span.end())
            }
            LogChange::Remove => None,
        };
        (before, span.clone())
    }
}

fn after_append(region_id: u64, before: &Span, entries: &[Entry]) -> RangeInclusive<u64> {
    let (Some(from), Some(to)) = (entries.first(), entries.last()) else {
        unreachable!("a batch holds no empty append");
    };
    let (from, to) = (from.index, to.index);
    for (at, entry) in (from..).zip(entries) {
        assert_eq!(
            entry.index, at,
            "gap in the entries that region {region_id} appends from index {from}"
        );
    }
    let Some(span) = before else { return from..=to };
    let (first, last) = (*span.start(), *span.end());
    assert!(
        (first..=last + 1).contains(&from),
        "region {region_id} has entries {first} to {last}, and appends {from}"
    );
    first..=to
}

/// Returns the first index of the non-empty range `wanted` that is not in `present`.
pub(crate) fn first_missing(present: &Span, wanted: &Range<u64>) -> Option<u64> {
    match present {
        Some(present) if present.contains(&wanted.start) => {
            let behind = *present.end() + 1;
            (wanted.end > behind).then_some(behind)
        }
        _ => Some(wanted.start),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_missing_index_is_found() {
        let missing = |present: Span, wanted| first_missing(&present, &wanted);
        assert_eq!(missing(None, 3..5), Some(3));
        assert_eq!(missing(Some(4..=9), 3..5), Some(3));
        assert_eq!(missing(Some(4..=9), 4..10), None);
        assert_eq!(missing(Some(4..=9), 9..11), Some(10));
        assert_eq!(missing(Some(4..=9), 10..11), Some(10));
        assert_eq!(missing(Some(4..=9), 12..13), Some(12));
    }
}
