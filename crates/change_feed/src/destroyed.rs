//! The ranges that this store has destroyed lately, and that other stores may still hold. No IO.
//!
//! `UnsafeDestroyRange` reaches each store by itself. If a follower executes it and then becomes the
//! leader, its gap has ended below positions at which the old leader still had the keys. The old
//! leader's gap comes later, and is pushed to no consumer of this store. So a subscription that
//! starts in such a range looks for that gap in the gap log, before each resolved timestamp.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::Instant;
use txn_types::KeyRange;

/// By then the sender has timed out. It repeats a failed request on all stores.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(10 * 60);
const RANGES_MAX: usize = 1024;

struct Entry {
    /// Encoded keys.
    range: KeyRange,
    expires_at: Instant,
}

/// The oldest first.
#[derive(Default)]
pub(crate) struct Destroyed(VecDeque<Entry>);

impl Destroyed {
    pub(crate) fn add(&mut self, range: KeyRange, now: Instant) {
        self.expire(now);
        if self.0.len() == RANGES_MAX {
            self.0.pop_front();
        }

        let expires_at = now + ARRIVAL_TIME_MAX;
        self.0.push_back(Entry { range, expires_at });
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        while self
            .0
            .pop_front_if(|entry| entry.expires_at <= now)
            .is_some()
        {}
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn within(&self, bounds: &KeyRange) -> Destroyed {
        let part_of = |entry: &Entry| {
            Some(Entry {
                range: entry.range.intersection(bounds)?,
                expires_at: entry.expires_at,
            })
        };

        Destroyed(self.0.iter().filter_map(part_of).collect())
    }

    /// Removes the ranges that lie within a gap. Returns whether there were any.
    pub(crate) fn remove_covered(&mut self, gap: &KeyRange) -> bool {
        let count = self.0.len();

        self.0
            .retain(|Entry { range, .. }| gap.intersection(range).as_ref() != Some(range));
        self.0.len() < count
    }
}
