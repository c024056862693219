//! The part of the past that a log backup has recorded, and that no commit may change.
//!
//! A lock holds the log's checkpoint below every timestamp that PD allocates after its prewrite. So
//! only a client with timestamps of its own can commit at or below the checkpoint.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use txn_types::reserved::is_encoded_reserved;
use txn_types::{Key, KeyRange, TimeStamp};

/// The checkpoint of a log, and the keys to which it applies.
#[derive(Debug, Default)]
pub struct CommitFloor {
    /// Zero without a log. It changes only under the lock of `ranges`.
    checkpoint: AtomicU64,
    /// Encoded keys.
    ranges: Mutex<Vec<KeyRange>>,
}

impl CommitFloor {
    /// Records that the log has all commits in `ranges` up to `checkpoint`.
    pub fn set(&self, checkpoint: TimeStamp, ranges: &[KeyRange]) {
        let mut own_ranges = self.ranges.lock();

        ranges.clone_into(&mut own_ranges);
        self.checkpoint
            .store(checkpoint.into_inner(), Ordering::SeqCst);
    }

    /// Returns the least timestamp at which `key` may be committed, if `commit_ts` is below that.
    #[must_use]
    pub fn above(&self, commit_ts: TimeStamp, key: &Key) -> Option<TimeStamp> {
        let checkpoint = || TimeStamp::new(self.checkpoint.load(Ordering::SeqCst));

        // An ordinary commit takes no lock.
        if commit_ts > checkpoint() {
            return None;
        }

        // No log has these keys, so its checkpoint passes their locks.
        if is_encoded_reserved(key.as_encoded()) {
            return None;
        }

        let ranges = self.ranges.lock();
        let is_logged = ranges.iter().any(|range| range.contains(key.as_encoded()));
        (is_logged && commit_ts <= checkpoint()).then(|| checkpoint().next())
    }
}

#[cfg(test)]
mod tests {
    use txn_types::reserved;

    use super::*;

    #[test]
    fn reserved_key_has_no_floor() {
        let floor = CommitFloor::default();
        floor.set(10.into(), &[KeyRange::default()]);

        assert!(floor.above(5.into(), &Key::from_raw(b"a")).is_some());
        assert_eq!(
            floor.above(5.into(), &Key::from_raw(reserved::PREFIX)),
            None
        );
    }

    #[test]
    fn floor_applies_to_the_keys_of_the_log_up_to_its_checkpoint() {
        let floor = CommitFloor::default();
        floor.set(10.into(), &[KeyRange::with_prefix(b"a").encoded()]);

        assert_eq!(
            floor.above(10.into(), &Key::from_raw(b"a")),
            Some(11.into())
        );
        assert_eq!(floor.above(11.into(), &Key::from_raw(b"a")), None);
        assert_eq!(floor.above(10.into(), &Key::from_raw(b"b")), None);
    }
}
