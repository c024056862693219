//! The empty spans in key order, in bounded memory.
//!
//! The span at the head of a queue grows with each consumer. If it took the timestamp of the last
//! one, a scan that began a moment earlier could skip nothing. So each report adds a span of its
//! own, and neighbours merge only as they age. A scan that is a little behind then pays a little.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use super::ScanFrom;
use crate::EngineRange;

/// Beyond this, the half of the spans that was used longest ago is dropped.
pub(super) const MAP_BYTES_MAX: usize = 4 << 20;
/// What a span takes beside its keys.
const SPAN_OVERHEAD_BYTES: usize = 160;

/// The spans that one scan gets. If it then passes many deleted keys, its report joins them.
const FOUND_SPANS_MAX: usize = 32;

/// Two spans merge once they cost at most this much for each sequence number of their age.
const MERGED_COST_PER_AGE: u64 = 4;

/// The snapshot and the timestamp from which on a span is empty, or those of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Since {
    pub(super) sequence: u64,
    pub(super) ts: u64,
}

impl Since {
    fn serves(self, scan: Since) -> bool {
        self.sequence <= scan.sequence && self.ts <= scan.ts
    }

    fn later(self, other: Since) -> Since {
        Since {
            sequence: self.sequence.max(other.sequence),
            ts: self.ts.max(other.ts),
        }
    }
}

struct Span {
    end: Vec<u8>,
    since: Since,
    /// An estimate of the entries or keys that a scan would pass.
    cost: u64,
    /// The sequence number of the last snapshot that has used it.
    used_at: AtomicU64,
}

#[derive(Default)]
pub(super) struct SpanMap {
    /// By start key. They are disjoint, and none has the same start and end.
    spans: BTreeMap<Vec<u8>, Span>,
    bytes: usize,
}

fn bytes_of(start: &[u8], span: &Span) -> usize {
    start.len() + span.end.len() + SPAN_OVERHEAD_BYTES
}

fn widen<'a>(hull: &mut Range<&'a [u8]>, range: &Range<&'a [u8]>) {
    hull.start = hull.start.min(range.start);
    hull.end = hull.end.max(range.end);
}

impl SpanMap {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    fn insert(&mut self, range: EngineRange, since: Since, cost: u64, used_at: u64) {
        if range.is_empty() {
            return;
        }

        let span = Span {
            end: range.end,
            since,
            cost,
            used_at: AtomicU64::new(used_at),
        };
        self.bytes += bytes_of(&range.start, &span);

        let replaced = self.spans.insert(range.start, span);
        assert!(replaced.is_none(), "two empty spans overlap");
    }

    fn take(&mut self, start: &[u8]) -> Span {
        let span = self.spans.remove(start).expect("the span exists");

        self.bytes -= bytes_of(start, &span);
        span
    }

    fn overlapping<'a>(
        &'a self,
        range: &Range<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Vec<u8>, &'a Span)> + use<'a> {
        let mut below = self
            .spans
            .range::<[u8], _>((Unbounded, Excluded(range.start)));
        let first = below.next_back();
        let first = first.filter(|(_, span)| span.end.as_slice() > range.start);

        let bounds = (Included(range.start), Excluded(range.end));
        first.into_iter().chain(self.spans.range::<[u8], _>(bounds))
    }

    pub(super) fn find(
        &self,
        range: Range<&[u8]>,
        scan: Since,
        from: ScanFrom,
    ) -> Vec<EngineRange> {
        let mut spans = self.overlapping(&range);
        let mut chains: Vec<Range<&[u8]>> = Vec::new();

        while let Some((start, span)) = match from {
            ScanFrom::Start => spans.next(),
            ScanFrom::End => spans.next_back(),
        } {
            if !span.since.serves(scan) {
                continue;
            }

            let keys = start.as_slice()..span.end.as_slice();
            let is_full = chains.len() == FOUND_SPANS_MAX;
            match chains.last_mut() {
                Some(chain) if chain.end == keys.start || chain.start == keys.end => {
                    widen(chain, &keys);
                }
                _ if is_full => break,
                _ => chains.push(keys),
            }
            span.used_at.fetch_max(scan.sequence, Ordering::Relaxed);
        }

        if from == ScanFrom::End {
            chains.reverse();
        }
        let owned = |chain: Range<&[u8]>| chain.start.to_vec()..chain.end.to_vec();
        chains.into_iter().map(owned).collect()
    }

    /// Removes the keys of one write. Within a span, it also removes those between them: GC would
    /// otherwise leave a span between each two of the keys that it deletes.
    pub(super) fn cut<'a>(&mut self, changes: impl Iterator<Item = Range<&'a [u8]>>) {
        if self.spans.is_empty() {
            return;
        }

        let mut hulls = BTreeMap::new();
        for change in changes {
            for (start, _) in self.overlapping(&change) {
                let hull = hulls.entry(start).or_insert_with(|| change.clone());
                widen(hull, &change);
            }
        }

        for hull in Vec::from_iter(hulls.into_values()) {
            self.remove(&hull);
        }
        self.evict();
    }

    fn remove(&mut self, range: &Range<&[u8]>) {
        let starts = Vec::from_iter(self.overlapping(range).map(|(start, _)| start.clone()));

        for start in starts {
            let span = self.take(&start);
            let cost = span.cost / 2;
            let used_at = span.used_at.into_inner();

            self.insert(start..range.start.to_vec(), span.since, cost, used_at);
            self.insert(range.end.to_vec()..span.end, span.since, cost, used_at);
        }
    }

    /// Adds the parts of `range` that the reporting scan could not skip, except the changes that
    /// its snapshot has missed.
    pub(super) fn add<'a>(
        &mut self,
        range: Range<&[u8]>,
        since: Since,
        cost: u64,
        missed: impl Iterator<Item = Range<&'a [u8]>>,
    ) {
        let mut changed: Option<Range<&[u8]>> = None;
        for change in missed.filter(|change| change.start < range.end && range.start < change.end) {
            widen(changed.get_or_insert_with(|| change.clone()), &change);
        }

        let unchanged = match changed {
            None => vec![range],
            Some(changed) => vec![range.start..changed.start, changed.end..range.end],
        };

        for part in unchanged.into_iter().filter(|part| !part.is_empty()) {
            let holes = self.holes(&part, since);
            let hole_cost = cost.div_ceil(holes.len().max(1) as u64);

            for hole in holes {
                self.remove(&(hole.start.as_slice()..hole.end.as_slice()));
                self.insert(hole, since, hole_cost, since.sequence);
            }
            self.merge(&part, since.sequence);
        }
        self.evict();
    }

    /// Returns the parts of `range` in which no span serves the scan.
    fn holes(&self, range: &Range<&[u8]>, scan: Since) -> Vec<EngineRange> {
        let mut holes = Vec::new();
        let mut position = range.start;

        for (start, span) in self.overlapping(range) {
            if span.since.serves(scan) {
                holes.push(position.to_vec()..start.clone());
                position = &span.end;
            }
        }

        holes.push(position.to_vec()..range.end.to_vec());
        holes.retain(|hole| !hole.is_empty());
        holes
    }

    /// Merges the spans of `range` and their two neighbours, as far as they are old enough.
    fn merge(&mut self, range: &Range<&[u8]>, sequence: u64) {
        let mut below = self
            .spans
            .range::<[u8], _>((Unbounded, Excluded(range.start)));
        let first = below.next_back().map(|(start, _)| start.clone());
        let mut start = first.unwrap_or_else(|| range.start.to_vec());

        while start.as_slice() < range.end {
            let left = &self.spans[&start];
            let Some(right) = self.spans.get(&left.end) else {
                let mut above = self
                    .spans
                    .range::<[u8], _>((Excluded(start.as_slice()), Unbounded));
                match above.next() {
                    Some((next_start, _)) => start = next_start.clone(),
                    None => return,
                }
                continue;
            };

            let since = left.since.later(right.since);
            let cost = left.cost + right.cost;
            let age = sequence.saturating_sub(since.sequence);

            if left.since != right.since && cost > MERGED_COST_PER_AGE * age {
                start = left.end.clone();
                continue;
            }

            let left = self.take(&start);
            let right = self.take(&left.end);
            self.insert(start.clone()..right.end, since, cost, sequence);
        }
    }

    fn evict(&mut self) {
        while self.bytes > MAP_BYTES_MAX {
            let last_use = |(start, span): (&Vec<u8>, &Span)| {
                (
                    span.used_at.load(Ordering::Relaxed),
                    span.cost,
                    start.clone(),
                )
            };
            let mut least_useful_first = Vec::from_iter(self.spans.iter().map(last_use));
            least_useful_first.sort_unstable();

            least_useful_first.truncate(self.spans.len().div_ceil(2));
            for (_, _, start) in least_useful_first {
                self.take(&start);
            }
        }
    }
}
