//! Lets the loads of overlapping ranges run one at a time.

use parking_lot::{Condvar, Mutex};
use txn_types::KeyRange;

/// The ranges that are being loaded.
#[derive(Default)]
pub(super) struct Turns {
    running: Mutex<Vec<KeyRange>>,
    ended: Condvar,
}

impl Turns {
    pub(super) fn wait_for<'a>(&'a self, range: &'a KeyRange) -> Turn<'a> {
        let overlaps = |other: &KeyRange| other.intersection(range).is_some();

        let mut running = self.running.lock();
        while running.iter().any(overlaps) {
            self.ended.wait(&mut running);
        }

        running.push(range.clone());
        Turn { turns: self, range }
    }
}

/// It ends on drop.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    range: &'a KeyRange,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns
            .running
            .lock()
            .retain(|range| range != self.range);
        self.turns.ended.notify_all();
    }
}
