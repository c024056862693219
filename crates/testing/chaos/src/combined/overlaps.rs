//! Finds the pairs of operations that ran on one key range at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::history::Interval;
use super::operations::Operation;

/// The keys on which two operations can meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyRange {
    /// See `Layout::range_of`.
    Tables(usize),
    /// The region with this id. Under API V2, raw and transactional keys share only regions.
    Region(u64),
}

/// One operation that took effect on one key range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    pub(super) operation: Operation,
    pub(super) range: KeyRange,
    pub(super) interval: Interval,
}

/// The pairs of different operations that have overlapped, each with the lesser one first.
#[derive(Debug, Default)]
pub(super) struct Overlaps(BTreeSet<(Operation, Operation)>);

impl Overlaps {
    /// Adds the overlaps of one run.
    pub(super) fn add(&mut self, mut activities: Vec<Activity>) {
        activities.sort_by_key(|activity| activity.interval.began);

        // By range and operation: the latest end among the activities that began earlier.
        let mut ends = BTreeMap::new();
        for activity in activities {
            let ends: &mut BTreeMap<Operation, _> = ends.entry(activity.range).or_default();
            for (&other, &ended) in ends.iter() {
                if other != activity.operation && ended >= activity.interval.began {
                    let pair = (other.min(activity.operation), other.max(activity.operation));
                    self.0.insert(pair);
                }
            }

            let ended = ends.entry(activity.operation).or_default();
            *ended = activity.interval.ended.max(*ended);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn missing(&self) -> Vec<(Operation, Operation)> {
        let mut missing = Vec::new();
        for (index, &first) in Operation::ALL.iter().enumerate() {
            let pairs = Operation::ALL[index + 1..]
                .iter()
                .map(|&second| (first, second));
            missing.extend(pairs.filter(|pair| !self.0.contains(pair)));
        }
        missing
    }
}

impl fmt::Display for Overlaps {
    /// Prints a matrix whose columns are the operations of its rows, by number.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "operations that overlapped on one range (x), and that never did (.):"
        )?;
        for (index, &second) in Operation::ALL.iter().enumerate() {
            write!(f, "{:>3} {:<20}", index + 1, format!("{second:?}"))?;
            for &first in &Operation::ALL[..index] {
                let has_overlapped = self.0.contains(&(first, second));
                f.write_str(if has_overlapped { "  x" } else { "  ." })?;
            }
            writeln!(f)?;
        }

        write!(f, "{:24}", "")?;
        (1..Operation::ALL.len()).try_for_each(|number| write!(f, "{number:>3}"))?;

        let missing = self.missing().len();
        write!(f, "\n{} pairs overlapped, {missing} never did", self.len())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pair_needs_the_same_range_and_the_same_time() {
        let activity = |operation, range, began, ended| Activity {
            operation,
            range: KeyRange::Tables(range),
            interval: Interval {
                began: Duration::from_secs(began),
                ended: Duration::from_secs(ended),
            },
        };

        let mut overlaps = Overlaps::default();
        overlaps.add(vec![
            activity(Operation::Split, 0, 1, 5),
            activity(Operation::Split, 0, 2, 3),
            activity(Operation::Flashback, 0, 4, 6),
            activity(Operation::Merge, 1, 4, 6),
            activity(Operation::Gc, 0, 7, 8),
        ]);

        let pair = (Operation::Flashback, Operation::Split);
        assert_eq!(overlaps.0, BTreeSet::from([pair]));
        assert!(!overlaps.missing().contains(&pair));
    }
}
