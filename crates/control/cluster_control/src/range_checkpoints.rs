//! A timestamp for every key, which only rises. It is kept by key range and not by region, so that
//! splits and merges need no care.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use txn_types::{KeyRange, TimeStamp};

/// Every key starts at zero.
#[derive(Clone, Debug)]
pub struct RangeCheckpoints {
    /// The timestamp of the keys from each bound up to the next. The first bound is the empty key.
    steps: BTreeMap<Vec<u8>, TimeStamp>,
}

impl Default for RangeCheckpoints {
    fn default() -> Self {
        RangeCheckpoints {
            steps: BTreeMap::from([(Vec::new(), TimeStamp::zero())]),
        }
    }
}

impl RangeCheckpoints {
    fn step_of(&self, key: &[u8]) -> (&[u8], TimeStamp) {
        let mut earlier = self.steps.range::<[u8], _>((Unbounded, Included(key)));
        let (start, ts) = earlier.next_back().expect("the empty key is a bound");
        (start, *ts)
    }

    /// Raises the keys of `range` to at least `ts`.
    pub fn raise(&mut self, range: &KeyRange, ts: TimeStamp) {
        if !range.ends_after(&range.start) {
            return;
        }

        for bound in [&range.start, &range.end] {
            let (_, current) = self.step_of(bound);
            self.steps.entry(bound.clone()).or_insert(current);
        }

        let from_start = self.steps.range_mut(range.start.clone()..);
        for (_, step) in from_start.take_while(|(bound, _)| range.ends_after(bound)) {
            *step = ts.max(*step);
        }
    }

    /// Raises all keys to at least `ts`, and forgets the bounds that separate nothing.
    pub fn raise_all(&mut self, ts: TimeStamp) {
        let mut previous = None;

        self.steps.retain(|_, step| {
            *step = ts.max(*step);
            previous.replace(*step) != Some(*step)
        });
    }

    /// Returns the parts of `range` in key order, each with its timestamp.
    #[must_use]
    pub fn within(&self, range: &KeyRange) -> Vec<(KeyRange, TimeStamp)> {
        let (_, first_ts) = self.step_of(&range.start);
        let mut parts = vec![(range.clone(), first_ts)];

        let later = self
            .steps
            .range::<[u8], _>((Excluded(&range.start[..]), Unbounded));
        for (bound, ts) in later.take_while(|(bound, _)| range.ends_after(bound)) {
            let (previous, _) = parts.last_mut().expect("it starts with one");
            previous.end.clone_from(bound);

            parts.push((KeyRange::new(bound, &range.end), *ts));
        }
        parts
    }

    /// Returns the least timestamp in `range`.
    #[must_use]
    pub fn min_within(&self, range: &KeyRange) -> TimeStamp {
        let timestamps = self.within(range).into_iter().map(|(_, ts)| ts);
        timestamps.min().expect("a range has a first part")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange::new(start.as_bytes(), end.as_bytes())
    }

    #[test]
    fn unreported_range_holds_the_minimum() {
        let mut checkpoints = RangeCheckpoints::default();
        checkpoints.raise(&range("", "c"), 5.into());
        checkpoints.raise(&range("d", ""), 7.into());

        assert_eq!(checkpoints.min_within(&range("", "")), 0.into());
        assert_eq!(checkpoints.min_within(&range("a", "c")), 5.into());
        assert_eq!(checkpoints.min_within(&range("d", "")), 7.into());

        // A merged region reports late, and lowers nothing.
        checkpoints.raise(&range("b", "e"), 6.into());
        checkpoints.raise_all(1.into());

        let expected = [
            (range("a", "b"), 5),
            (range("b", "d"), 6),
            (range("d", "z"), 7),
        ];
        let expected = expected.map(|(range, ts)| (range, TimeStamp::new(ts)));
        assert_eq!(checkpoints.within(&range("a", "z")), expected);
    }
}
