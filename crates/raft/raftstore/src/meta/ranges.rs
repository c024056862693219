//! The range index: the key range that each replica of a store has claimed.
//!
//! A replica claims the range of its data from before the data is written until after it is
//! deleted. Claims never overlap, so a lookup inspects only the neighbours of a key.
//!
//! A replica that has accepted a snapshot claims its old range and its new one. After a merge and
//! splits these can be far apart, and the keys between them belong to other regions.

use std::collections::BTreeMap;
use std::ops::Bound;

use kvproto_messages::metapb::Region;
use txn_types::KeyRange;

pub(crate) fn range_of(region: &Region) -> KeyRange {
    KeyRange::new(region.get_start_key(), region.get_end_key())
}

/// Returns whether all keys of `inner` are in `outer`.
pub(crate) fn covers(outer: &KeyRange, inner: &KeyRange) -> bool {
    hull(outer.clone(), inner.clone()) == *outer
}

/// Returns the smallest range that contains both.
fn hull(left: KeyRange, right: KeyRange) -> KeyRange {
    let is_unbounded = left.end.is_empty() || right.end.is_empty();

    KeyRange {
        start: left.start.min(right.start),
        end: if is_unbounded {
            Vec::new()
        } else {
            left.end.max(right.end)
        },
    }
}

/// Joins the ranges that overlap or touch, and returns all in key order.
fn coalesce(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.sort_by(|left, right| left.start.cmp(&right.start));

    let mut disjoint: Vec<KeyRange> = Vec::new();
    for range in ranges {
        let touches = |last: &mut KeyRange| last.end.is_empty() || range.start <= last.end;
        match disjoint.pop_if(touches) {
            Some(last) => disjoint.push(hull(last, range)),
            None => disjoint.push(range),
        }
    }
    disjoint
}

fn ends_after(end: &[u8], key: &[u8]) -> bool {
    end.is_empty() || key < end
}

#[derive(Default)]
pub(super) struct RangeIndex {
    /// The end keys, by start key and region id.
    by_start: BTreeMap<(Vec<u8>, u64), Vec<u8>>,
    /// The start keys, by region id.
    starts: BTreeMap<u64, Vec<Vec<u8>>>,
}

impl RangeIndex {
    /// Replaces the claim of a region.
    pub(super) fn set(&mut self, region_id: u64, ranges: impl IntoIterator<Item = KeyRange>) {
        for start in self.starts.remove(&region_id).unwrap_or_default() {
            self.by_start.remove(&(start, region_id));
        }

        for KeyRange { start, end } in coalesce(ranges.into_iter().collect()) {
            self.starts
                .entry(region_id)
                .or_default()
                .push(start.clone());
            self.by_start.insert((start, region_id), end);
        }
    }

    /// Adds a range to the claim of a region.
    pub(super) fn add(&mut self, region_id: u64, range: KeyRange) {
        let mut ranges = self.get(region_id);
        ranges.push(range);
        self.set(region_id, ranges);
    }

    /// Returns the ranges that a region has claimed.
    pub(super) fn get(&self, region_id: u64) -> Vec<KeyRange> {
        let starts = self.starts.get(&region_id).into_iter().flatten();
        starts
            .map(|start| KeyRange::new(start, &self.by_start[&(start.clone(), region_id)]))
            .collect()
    }

    /// Returns a region other than `region_id` whose claim overlaps `range`.
    pub(super) fn overlapping(&self, region_id: u64, range: &KeyRange) -> Option<u64> {
        self.all_overlapping(region_id, range).next()
    }

    /// Returns all such regions, in descending key order.
    pub(super) fn all_overlapping(
        &self,
        region_id: u64,
        range: &KeyRange,
    ) -> impl Iterator<Item = u64> {
        let end = match range.end.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded((range.end.clone(), 0)),
        };
        let before_end = self.by_start.range((Bound::Unbounded, end)).rev();
        let others = before_end.filter(move |((_, id), _)| *id != region_id);
        others.map_while(|((_, id), end)| ends_after(end, &range.start).then_some(*id))
    }

    pub(super) fn check_invariants(&self) {
        let range_count: usize = self.starts.values().map(Vec::len).sum();
        assert_eq!(range_count, self.by_start.len());

        let next = self.by_start.keys().skip(1);
        for (((_, left), end), (start, right)) in self.by_start.iter().zip(next) {
            assert!(
                !ends_after(end, start),
                "regions {left} and {right} overlap"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange::new(start.as_bytes(), end.as_bytes())
    }

    #[test]
    fn lookup_agrees_with_a_linear_search() {
        let claims = [(1, "", "b"), (2, "b", "d"), (3, "f", "h"), (4, "j", "")];
        let mut index = RangeIndex::default();
        index.set(2, Some(range("a", "z")));
        index.set(5, Some(range("d", "f")));
        index.set(5, None);
        for (id, start, end) in claims {
            index.set(id, Some(range(start, end)));
        }
        index.check_invariants();
        let keys = ["", "a", "b", "c", "d", "e", "f", "h", "i", "j", "k"];
        let ranges = keys.iter().flat_map(|start| keys.map(|end| (*start, end)));
        for (start, end) in ranges.filter(|(start, end)| end.is_empty() || start < end) {
            for own in 0..=4 {
                let expected = claims.iter().any(|(id, from, to)| {
                    *id != own && (end.is_empty() || *from < end) && (to.is_empty() || start < *to)
                });
                let found = index.overlapping(own, &range(start, end));
                assert_eq!(found.is_some(), expected, "{own} in {start:?}..{end:?}");
            }
        }
    }

    #[test]
    fn hull_keeps_an_unbounded_end() {
        assert_eq!(hull(range("b", "c"), range("a", "b")), range("a", "c"));
        assert_eq!(hull(range("b", ""), range("c", "d")), range("b", ""));
    }
}
