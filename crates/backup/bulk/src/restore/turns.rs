//! Lets the loads of overlapping ranges run one at a time, in their order.
//!
//! Workers get their loads from here. If they brought them along, a worker with a later load could
//! overtake one that has not arrived yet.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex};
use txn_types::KeyRange;

/// One turn for each load of a list.
pub(super) struct Turns<'a> {
    /// The range of each load.
    ranges: Vec<&'a KeyRange>,
    progress: Mutex<Progress>,
    ended: Condvar,
}

#[derive(Default)]
struct Progress {
    next_index: usize,
    /// The indexes of the turns that are taken and have not ended.
    open: BTreeSet<usize>,
}

impl<'a> Turns<'a> {
    pub(super) fn new(ranges: Vec<&'a KeyRange>) -> Turns<'a> {
        Turns {
            ranges,
            progress: Mutex::default(),
            ended: Condvar::new(),
        }
    }

    /// Returns the turn of the first load that no worker has taken.
    pub(super) fn take_next(&self) -> Turn<'_> {
        let mut progress = self.progress.lock();

        let index = progress.next_index;
        assert!(index < self.ranges.len(), "every load has had its turn");

        progress.next_index += 1;
        progress.open.insert(index);
        Turn { turns: self, index }
    }
}

/// It ends on drop.
pub(super) struct Turn<'a> {
    turns: &'a Turns<'a>,
    /// The position of its load in the list.
    pub(super) index: usize,
}

impl Turn<'_> {
    /// Returns when all earlier loads that overlap this one have ended.
    pub(super) fn wait(&self) {
        let mut progress = self.turns.progress.lock();

        while self.must_wait(&progress) {
            self.turns.ended.wait(&mut progress);
        }
    }

    fn must_wait(&self, progress: &Progress) -> bool {
        let ranges = &self.turns.ranges;
        let own_range = ranges[self.index];

        let mut earlier = progress.open.range(..self.index);
        earlier.any(|index| ranges[*index].intersection(own_range).is_some())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.progress.lock().open.remove(&self.index);
        self.turns.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn must_wait(turn: &Turn<'_>) -> bool {
        turn.must_wait(&turn.turns.progress.lock())
    }

    #[test]
    fn later_load_waits_for_an_overlapping_one_that_has_not_begun() {
        let left = KeyRange::new(b"a", b"m");
        let right = KeyRange::new(b"m", b"z");
        let both = KeyRange::new(b"a", b"z");
        let turns = Turns::new(vec![&left, &right, &both]);

        let left_turn = turns.take_next();
        let right_turn = turns.take_next();
        let last_turn = turns.take_next();
        assert!(!must_wait(&left_turn));
        assert!(!must_wait(&right_turn));
        assert!(must_wait(&last_turn));

        drop(right_turn);
        assert!(must_wait(&last_turn));

        drop(left_turn);
        assert!(!must_wait(&last_turn));
    }
}
