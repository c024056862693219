//! The encoded changes that wait for their watchers, and the memory that they hold.

use std::ops::Range;
use std::sync::Arc;

use runtime::quota::{Quota, Reservation};
use txn_types::{KeyRange, TimeStamp};

use super::events::EncodedChange;

/// The changes between two resolved timestamps.
pub(super) struct Batch {
    /// In key order.
    pub(super) changes: Vec<EncodedChange>,
    pub(super) resolved_ts: TimeStamp,
    memory: Reservation,
}

impl Batch {
    pub(super) fn bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Returns the indexes of the changes in `range`.
    pub(super) fn indexes_in(&self, range: &KeyRange) -> Range<usize> {
        let changes = &self.changes;

        let start = changes.partition_point(|change| change.key < range.start);
        let end = changes.partition_point(|change| range.ends_after(&change.key));
        start..end
    }
}

/// The quota has no room for a commit.
#[derive(Debug)]
pub(super) struct NoRoom {
    /// The commit takes at least this much.
    pub(super) needed_bytes: usize,
}

/// Collects whole commits, in the order of their timestamps.
pub(super) struct BatchBuilder {
    changes: Vec<EncodedChange>,
    memory: Reservation,
}

impl BatchBuilder {
    pub(super) fn new(quota: &Quota) -> BatchBuilder {
        BatchBuilder {
            changes: Vec::new(),
            memory: Reservation::empty(quota),
        }
    }

    pub(super) fn last_commit_ts(&self) -> Option<TimeStamp> {
        self.changes.last().map(|change| change.commit_ts)
    }

    /// Adds all changes of one commit, or none. It stops encoding at the first that does not fit.
    pub(super) fn add_commit(
        &mut self,
        changes: impl IntoIterator<Item = EncodedChange>,
    ) -> Result<(), NoRoom> {
        let count_before = self.changes.len();
        let mut added_bytes = 0;

        for change in changes {
            if self.memory.grow(change.bytes()).is_err() {
                self.changes.truncate(count_before);
                self.memory.shrink(added_bytes);

                let needed_bytes = added_bytes + change.bytes();
                return Err(NoRoom { needed_bytes });
            }

            added_bytes += change.bytes();
            self.changes.push(change);
        }
        Ok(())
    }

    pub(super) fn finish(mut self, resolved_ts: TimeStamp) -> Arc<Batch> {
        self.changes.sort_by(|left, right| left.key.cmp(&right.key));

        Arc::new(Batch {
            changes: self.changes,
            resolved_ts,
            memory: self.memory,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(ts: u64, value_bytes: usize) -> EncodedChange {
        EncodedChange::new(ts.into(), b"k".to_vec(), Some(vec![b'v'; value_bytes]))
    }

    #[test]
    fn commit_beyond_the_quota_is_left_out_whole() {
        let quota = Quota::root("watches", 1000);
        let mut builder = BatchBuilder::new(&quota);

        builder.add_commit([change(1, 10)]).unwrap();
        let no_room = builder.add_commit([change(2, 10), change(2, 1000)]);
        assert!(no_room.unwrap_err().needed_bytes > 1000);
        assert_eq!(builder.last_commit_ts(), Some(1.into()));

        let batch = builder.finish(1.into());
        assert_eq!(quota.used(), change(1, 10).bytes());

        drop(batch);
        assert_eq!(quota.used(), 0);
    }
}
