//! Orders `KvDeleteRange` with the commands that read a key and then write it.
//!
//! A range deletion cannot take latches, because it does not know its keys. Without this module, a
//! commit could read a lock, the deletion could remove the lock and its long value, and the commit
//! could then add a write record for that value. Every read of the key would fail from then on.
//!
//! 1. A command notes the [`Generation`] before it takes its snapshot.
//! 2. A deletion registers its range before it submits its write. When that write has finished, it
//!    starts a new generation.
//! 3. A command submits its write only if no deletion of one of its keys is in flight, or has
//!    finished since its generation. Otherwise it fails with `StaleCommand`, which clients retry.
//!
//! Step 3 excludes the registration of step 2. So a write that passes the check reaches the engine
//! before the write of any deletion that it has not seen.
//!
//! A flashback does not latch the keys that it finds unchanged, so its end counts as a deletion of
//! its range. A command that has waited through all of it would otherwise commit below it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use kv::{Modify, region_error};
use parking_lot::RwLock;
use txn_types::KeyRange;

use crate::Result;

/// The command kind of `KvDeleteRange`. A raw range deletion takes the latch of its region instead.
pub(crate) const DELETE_RANGE: &str = "delete_range";

/// The number of finished deletions that are remembered. An older command is rejected.
const FINISHED_MAX: usize = 64;

/// The number of deletions that have finished.
#[derive(Clone, Copy)]
pub(super) struct Generation(u64);

#[derive(Default)]
struct Ranges {
    in_flight: Vec<KeyRange>,
    /// From the newest to the oldest.
    finished: VecDeque<KeyRange>,
}

/// The recent range deletions of a store.
#[derive(Default)]
pub(super) struct RangeDeletions {
    ranges: RwLock<Ranges>,
    /// Changes only under the write lock of `ranges`.
    generation: AtomicU64,
}

/// A registered deletion. It counts as finished when this is dropped.
pub(super) struct Registration<'a> {
    deletions: &'a RangeDeletions,
    range: KeyRange,
}

impl RangeDeletions {
    pub(super) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Acquire))
    }

    /// Registers a range of encoded keys.
    pub(super) fn register(&self, range: KeyRange) -> Registration<'_> {
        self.ranges.write().in_flight.push(range.clone());
        Registration {
            deletions: self,
            range,
        }
    }

    /// Checks a write that rests on a snapshot from `since` or later. The caller must submit the
    /// write before it drops the result.
    pub(super) fn admit<'a>(
        &'a self,
        since: Generation,
        modifies: &[Modify],
    ) -> Result<impl Sized + use<'a>> {
        let ranges = self.ranges.read();
        let unseen_count = (self.generation().0 - since.0) as usize;

        let unseen = ranges.finished.iter().take(unseen_count);
        let mut candidates = ranges.in_flight.iter().chain(unseen);
        let has_a_key = |range: &KeyRange| {
            modifies
                .iter()
                .any(|modify| range.contains(modify.key().as_encoded()))
        };

        if unseen_count > ranges.finished.len() || candidates.any(has_a_key) {
            return Err(kv::Error::from(region_error::stale_command()).into());
        }
        Ok(ranges)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut ranges = self.deletions.ranges.write();
        let is_own = |range: &KeyRange| *range == self.range;
        let position = ranges.in_flight.iter().position(is_own);
        let range = ranges
            .in_flight
            .swap_remove(position.expect("the range is registered"));

        ranges.finished.push_front(range);
        ranges.finished.truncate(FINISHED_MAX);
        self.deletions.generation.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use engine_traits::Cf;
    use txn_types::Key;

    use super::*;

    fn range(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange::new(start, end).encoded()
    }

    fn admits(deletions: &RangeDeletions, since: Generation, key: &[u8]) -> bool {
        let key = Key::from_raw(key).append_ts(7.into());
        let modifies = [Modify::Delete(Cf::Write, key)];
        deletions.admit(since, &modifies).is_ok()
    }

    #[test]
    fn only_a_write_into_an_unseen_deletion_is_rejected() {
        let deletions = RangeDeletions::default();
        let before = deletions.generation();

        let registration = deletions.register(range(b"b", b"d"));
        let during = deletions.generation();
        assert!(!admits(&deletions, during, b"b"));
        assert!(admits(&deletions, before, b"d"));

        drop(registration);
        assert!(!admits(&deletions, during, b"c"));
        assert!(admits(&deletions, before, b"a"));
        assert!(admits(&deletions, deletions.generation(), b"c"));
    }

    #[test]
    fn write_is_rejected_after_its_deletion_is_forgotten() {
        let deletions = RangeDeletions::default();
        let before = deletions.generation();

        drop(deletions.register(range(b"b", b"d")));
        for _ in 0..FINISHED_MAX {
            drop(deletions.register(range(b"x", b"y")));
        }

        assert!(!admits(&deletions, before, b"c"));
    }
}
