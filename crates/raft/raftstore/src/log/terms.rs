//! The term cache, which saves reading an entry from disk only for its term.
//!
//! Terms never decrease along a log, so all entries between two of the same term have that term.
//!
//! The cache also keeps the latest terms of the compacted entries. With them, a follower that needs
//! a snapshot can still find that it has committed other entries than the leader.

use super::Position;

/// The most terms that are kept although all their entries are compacted.
const COMPACTED_RUNS_MAX: usize = 32;

/// The first and the last known entry of a term.
#[derive(Clone, Copy, Debug)]
struct Run {
    term: u64,
    first: u64,
    last: u64,
}

/// The known runs of a log, ordered by term.
#[derive(Debug, Default)]
pub(super) struct Terms(Vec<Run>);

impl Terms {
    pub(super) fn get(&self, index: u64) -> Option<u64> {
        let mut runs = self.0.iter();
        let run = runs.rfind(|run| (run.first..=run.last).contains(&index));
        run.map(|run| run.term)
    }

    /// Returns the last known entry at or below `index`.
    pub(super) fn last_up_to(&self, index: u64) -> Option<Position> {
        let run = self.0.iter().rfind(|run| run.first <= index)?;

        Some(Position {
            index: run.last.min(index),
            term: run.term,
        })
    }

    pub(super) fn record(&mut self, Position { index, term }: Position) {
        match self.0.binary_search_by_key(&term, |run| run.term) {
            Ok(place) => {
                let run = &mut self.0[place];
                (run.first, run.last) = (run.first.min(index), run.last.max(index));
            }
            Err(place) => {
                let (first, last) = (index, index);
                self.0.reserve_exact(1);
                self.0.insert(place, Run { term, first, last });
            }
        }
    }

    /// Forgets the entries from `index` on, which are overwritten.
    pub(super) fn forget_from(&mut self, index: u64) {
        self.0.retain(|run| run.first < index);
        if let Some(run) = self.0.last_mut() {
            run.last = run.last.min(index - 1);
        }
    }

    /// Forgets the oldest terms of the entries before `index`, which are compacted.
    pub(super) fn trim_before(&mut self, index: u64) {
        let compacted_runs = self.0.partition_point(|run| run.last < index);
        let excess = compacted_runs.saturating_sub(COMPACTED_RUNS_MAX);

        self.0.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_between_two_of_one_term_are_known() {
        let mut terms = Terms::default();
        for (index, term) in [(9, 7), (3, 5), (7, 7), (4, 5)] {
            terms.record(Position { index, term });
        }
        let known = |terms: &Terms| {
            (2..=10)
                .map(|it| terms.get(it).unwrap_or(0))
                .collect::<Vec<_>>()
        };
        assert_eq!(known(&terms), [0, 5, 5, 0, 0, 7, 7, 7, 0]);
        terms.forget_from(8);
        terms.record(Position { index: 8, term: 8 });
        assert_eq!(known(&terms), [0, 5, 5, 0, 0, 7, 8, 0, 0]);
    }

    #[test]
    fn latest_terms_of_compacted_entries_stay_known() {
        let position = |index, term| Position { index, term };

        // Term n has the entries from 10n to 10n + 9.
        let mut terms = Terms::default();
        for term in 1..=100 {
            terms.record(position(10 * term, term));
            terms.record(position(10 * term + 9, term));
        }
        terms.trim_before(1000);

        let oldest_term = 100 - COMPACTED_RUNS_MAX as u64;
        let oldest_index = 10 * oldest_term;

        assert_eq!(terms.last_up_to(oldest_index - 1), None);
        assert_eq!(
            terms.last_up_to(oldest_index + 3),
            Some(position(oldest_index + 3, oldest_term))
        );
        assert_eq!(terms.last_up_to(2000), Some(position(1009, 100)));
    }
}
