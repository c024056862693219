//! Sets of keys as sorted ranges, and the search in lists of such ranges.

use crate::KeyRange;

/// Returns the items whose ranges overlap `range`. The items are sorted and disjoint.
pub fn overlapping<'a, T>(
    items: &'a [T],
    range_of: impl Fn(&T) -> &KeyRange,
    range: &KeyRange,
) -> &'a [T] {
    let first = items.partition_point(|item| !range_of(item).ends_after(&range.start));
    let items = &items[first..];

    let count = items.partition_point(|item| range.ends_after(&range_of(item).start));
    &items[..count]
}

/// Returns the index of the item whose range has `key`. The items are in key order, and disjoint.
pub fn index_containing<T>(
    items: &[T],
    range_of: fn(&T) -> &KeyRange,
    key: &[u8],
) -> Option<usize> {
    let index = items.partition_point(|item| !range_of(item).ends_after(key));
    range_of(items.get(index)?).contains(key).then_some(index)
}

/// A set of keys. Its ranges are sorted, and neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSet(Vec<KeyRange>);

impl FromIterator<KeyRange> for RangeSet {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> RangeSet {
        let mut ranges: Vec<KeyRange> = ranges.into_iter().collect();
        ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));

        let mut merged: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if last.end.is_empty() => {}
                Some(last) if range.start <= last.end => {
                    if range.ends_after(&last.end) {
                        last.end = range.end;
                    }
                }
                _ => merged.push(range),
            }
        }
        RangeSet(merged)
    }
}

impl RangeSet {
    /// Adds the keys of `range`.
    pub fn insert(&mut self, range: KeyRange) {
        let ranges = std::mem::take(&mut self.0);
        *self = ranges.into_iter().chain([range]).collect();
    }

    /// Returns the ranges, in key order.
    #[must_use]
    pub fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    /// Returns the parts of `range` that are not in the set.
    #[must_use]
    pub fn gaps_in(&self, range: &KeyRange) -> Vec<KeyRange> {
        let mut gaps = Vec::new();
        let mut start = &range.start;

        for covered in overlapping(&self.0, |covered| covered, range) {
            if covered.start > *start {
                gaps.push(KeyRange::new(start, &covered.start));
            }
            if covered.end.is_empty() || !range.ends_after(&covered.end) {
                return gaps;
            }
            start = &covered.end;
        }

        gaps.push(KeyRange::new(start, &range.end));
        gaps
    }

    /// Returns whether `key` is in the set.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        index_containing(&self.0, |range| range, key).is_some()
    }

    /// Returns the keys that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &RangeSet) -> RangeSet {
        let gaps = self.0.iter().flat_map(|range| other.gaps_in(range));
        gaps.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;

    fn parse(text: &str) -> Vec<KeyRange> {
        let range_of = |word: &str| {
            let (start, end) = word.split_once('-').unwrap();
            KeyRange::new(start.as_bytes(), end.as_bytes())
        };
        text.split_whitespace().map(range_of).collect()
    }

    #[test_case("b-", "", "b-")]
    #[test_case("b-", "d-e b-c", "c-d e-")]
    #[test_case("b-", "c-", "b-c")]
    #[test_case("-x", "c-x -c", "")]
    fn gaps_are_what_the_set_does_not_cover(range: &str, covered: &str, expected: &str) {
        let covered = RangeSet::from_iter(parse(covered));
        assert_eq!(covered.gaps_in(&parse(range)[0]), parse(expected));
    }

    #[test_case("b-e", "b-c c-d d-e")]
    #[test_case("-", "-b b-c c-d d-e e-")]
    #[test_case("f-", "f-")]
    fn range_is_cut_only_inside(range: &str, expected: &str) {
        let keys = ["", "b", "c", "c", "d", "e"].map(|key| key.as_bytes().to_vec());
        assert_eq!(parse(range)[0].cut(&keys), parse(expected));
    }

    /// Ranges over keys of one byte. The bound 0 stands for the empty key.
    fn ranges() -> impl Strategy<Value = Vec<KeyRange>> {
        let key_of = |byte: u8| Vec::from_iter((byte > 0).then_some(byte));
        let range = (0..8_u8, 0..8_u8).prop_filter_map("empty", move |(start, end)| {
            (end == 0 || start < end).then(|| KeyRange::new(&key_of(start), &key_of(end)))
        });
        prop::collection::vec(range, 0..4)
    }

    proptest! {
        #[test]
        fn difference_has_the_keys_of_only_the_first_set(left in ranges(), right in ranges()) {
            let has = |ranges: &[KeyRange], key| ranges.iter().any(|range| range.contains(&[key]));

            let difference =
                RangeSet::from_iter(left.clone()).without(&RangeSet::from_iter(right.clone()));

            for key in 0..9 {
                let expected = has(&left, key) && !has(&right, key);
                prop_assert_eq!(has(difference.ranges(), key), expected);
            }
        }
    }
}
