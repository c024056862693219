//! The term cache, which saves reading an entry from disk only for its term.
//!
//! Terms never decrease along a log, so all entries between two of the same term have that term.

use super::Position;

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

    /// Forgets the terms that end before `index`, whose entries are all compacted.
    pub(super) fn forget_before(&mut self, index: u64) {
        self.0.retain(|run| run.last >= index);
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
}
