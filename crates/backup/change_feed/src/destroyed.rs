//! The ranges of a subscription that this store may have destroyed before the other stores. No IO.
//!
//! `UnsafeDestroyRange` reaches each store by itself. If a follower executes it and becomes the
//! leader, its gap has ended below positions at which the old leader still had the keys. The old
//! leader's gap comes later, and is pushed to no consumer of this store. So a subscription that
//! starts shortly after a destruction takes care of it:
//!
//! - The log backup copies the range again, because the old leader may be gone for good.
//! - A watch looks for the old leader's gap in the gap log, in each round. Otherwise every move of
//!   the leader would reset it.

use cluster_control::gap_records::Gap;
use txn_types::{KeyRange, TimeStamp};

/// By then the sender has timed out. It repeats a failed request on all stores.
const ARRIVAL_TIME_MAX_MS: u64 = 10 * 60 * 1000;

/// Returns the time after which a gap has ended, if another store may still repeat it at `ts`.
pub(crate) fn repeatable_after(ts: TimeStamp) -> TimeStamp {
    TimeStamp::compose(ts.physical().saturating_sub(ARRIVAL_TIME_MAX_MS), 0)
}

/// The destructions below the checkpoint that no later gap has covered.
#[derive(Default)]
pub(crate) struct Destroyed(Vec<Gap>);

impl Destroyed {
    pub(crate) fn new(recorded: &[Gap], range: &KeyRange, checkpoint: TimeStamp) -> Destroyed {
        let passed = recorded
            .iter()
            .filter(|gap| gap.is_destruction && gap.end <= Some(checkpoint));
        Destroyed(passed.filter_map(|gap| gap.within(range)).collect())
    }

    pub(crate) fn expire(&mut self, position: TimeStamp) {
        self.0
            .retain(|gap| gap.end > Some(repeatable_after(position)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes one range, with the records of all stores that have destroyed it.
    pub(crate) fn pop(&mut self) -> Option<KeyRange> {
        let range = self.0.pop()?.range;

        self.remove_covered(&range);
        Some(range)
    }

    /// Removes the gaps that lie within a range. Returns whether there were any.
    pub(crate) fn remove_covered(&mut self, range: &KeyRange) -> bool {
        let count = self.0.len();

        self.0.retain(|gap| gap.within(range).as_ref() != Some(gap));
        self.0.len() < count
    }
}
