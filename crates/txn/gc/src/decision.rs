//! Decides which records of one user key no read at or above the safe point needs.
//!
//! A read sees the newest Put or Delete at or below its timestamp. At or below the safe point,
//! therefore, only the newest of these matters, and records of other types do not matter at all. If
//! the newest is a Delete, it reads as absent and may be removed too, but only once the older
//! records that it hides are gone. A Put whose GC fence is at or below the safe point is invalid
//! for every read from there on, and is treated like a Delete.
//!
//! A transaction that started at the safe point may still write; one that started below it may not.
//! A rollback record *at* the safe point therefore stays until the safe point advances. Without it,
//! a late request could revive a transaction that others have seen as rolled back.
//!
//! Records can be removed in any order and at any time, and every intermediate state reads the
//! same: the dropped records are hidden by a kept one, and the tombstone is removed last.
//!
//! The decision must depend only on the records of its key.

use txn_types::{TimeStamp, WriteRef, WriteType};

/// The GC decision for one version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionAction {
    /// The version is kept.
    Keep,
    /// The version may be removed at any time.
    Drop,
    /// The version may be removed once no older version of its key is left.
    Tombstone,
}

/// The GC decisions for the versions of one user key.
#[derive(Clone, Debug)]
pub struct Decision {
    safe_point: TimeStamp,
    /// Whether the record that is visible at the safe point has been seen.
    visible_met: bool,
}

impl Decision {
    /// Creates a decision that preserves reads at `safe_point` or later.
    pub fn new(safe_point: TimeStamp) -> Self {
        Decision {
            safe_point,
            visible_met: false,
        }
    }

    /// Returns the action for the next record, committed at `commit_ts`. Records must be passed
    /// from newest to oldest; omitting some is safe.
    pub fn next(&mut self, commit_ts: TimeStamp, write: &WriteRef<'_>) -> VersionAction {
        let action = self.for_readers(commit_ts, write);
        if commit_ts == self.safe_point && marks_rollback(write) {
            VersionAction::Keep
        } else {
            action
        }
    }

    fn for_readers(&mut self, commit_ts: TimeStamp, write: &WriteRef<'_>) -> VersionAction {
        if commit_ts > self.safe_point {
            return VersionAction::Keep;
        }
        if self.visible_met {
            return VersionAction::Drop;
        }
        match write.write_type {
            WriteType::Lock | WriteType::Rollback => return VersionAction::Drop,
            WriteType::Put | WriteType::Delete => self.visible_met = true,
        }
        if write.write_type == WriteType::Put && write.is_valid_at(self.safe_point) {
            VersionAction::Keep
        } else {
            VersionAction::Tombstone
        }
    }
}

/// Returns the lowest safe point at which a record is garbage without being hidden by a newer one,
/// or `None` if it never is.
pub(crate) fn due(commit_ts: TimeStamp, write: &WriteRef<'_>) -> Option<TimeStamp> {
    match write.write_type {
        WriteType::Put => write.gc_fence.filter(|fence| !fence.is_zero()),
        _ if marks_rollback(write) => Some(commit_ts.next()),
        _ => Some(commit_ts),
    }
}

/// Returns whether the record marks the rollback of the transaction that started at its timestamp.
fn marks_rollback(write: &WriteRef<'_>) -> bool {
    write.write_type == WriteType::Rollback || write.has_overlapped_rollback
}

#[cfg(test)]
mod tests {
    use txn_types::{Protected, Write};

    use super::*;

    #[derive(Clone, Debug)]
    struct Record {
        commit: u64,
        kind: WriteType,
        fence: u64,
    }

    fn action(decision: &mut Decision, record: &Record) -> VersionAction {
        let write = WriteRef {
            write_type: record.kind,
            start_ts: TimeStamp::new(record.commit - 1),
            short_value: None,
            has_overlapped_rollback: record.fence != 0,
            gc_fence: (record.fence != 0).then(|| TimeStamp::new(record.fence)),
            last_change: txn_types::LastChange::Unknown,
            txn_source: 0,
        };
        decision.next(TimeStamp::new(record.commit), &write)
    }

    /// Returns the commit timestamp of the value that a read at `ts` finds.
    fn read<'a>(records: impl IntoIterator<Item = &'a Record>, ts: u64) -> Option<u64> {
        let newest = records
            .into_iter()
            .find(|record| record.commit <= ts && record.kind.is_data())?;
        let believed = newest.fence == 0 || newest.fence > ts;
        (newest.kind == WriteType::Put && believed).then_some(newest.commit)
    }

    /// All records of up to five timestamps, newest first.
    fn histories() -> impl Iterator<Item = Vec<Record>> {
        (0..7u32.pow(5)).map(|mut code| {
            let mut records = Vec::new();
            for commit in (1..=5).rev() {
                let choice = code % 7;
                code /= 7;
                let (kind, fence) = match choice {
                    0 => continue,
                    1 => (WriteType::Put, 0),
                    2 => (WriteType::Delete, 0),
                    3 => (WriteType::Lock, 0),
                    4 => (WriteType::Rollback, 0),
                    later => (WriteType::Put, commit + u64::from(later) - 4),
                };
                records.push(Record {
                    commit,
                    kind,
                    fence,
                });
            }
            records
        })
    }

    #[test]
    fn partial_removal_preserves_reads_from_the_safe_point_on() {
        for records in histories() {
            for safe_point in 0..=6 {
                let mut decision = Decision::new(TimeStamp::new(safe_point));
                let actions: Vec<_> = records.iter().map(|r| action(&mut decision, r)).collect();
                let droppable: Vec<_> = (0..records.len())
                    .filter(|at| actions[*at] == VersionAction::Drop)
                    .collect();
                // Remove any subset of the droppable records.
                for gone in 0..1u32 << droppable.len() {
                    let is_gone = |at: usize| {
                        let place = droppable.iter().position(|candidate| *candidate == at);
                        place.is_some_and(|place| gone >> place & 1 == 1)
                    };
                    let kept: Vec<_> = (0..records.len())
                        .filter(|at| !is_gone(*at))
                        .map(|at| &records[at])
                        .collect();
                    for ts in safe_point..=8 {
                        let (before, after) = (read(&records, ts), read(kept.iter().copied(), ts));
                        assert_eq!(before, after, "{records:?} {safe_point} {ts}");
                    }
                }
                // Then remove all of them, and the tombstone.
                let kept: Vec<_> = (0..records.len())
                    .filter(|at| actions[*at] == VersionAction::Keep)
                    .map(|at| &records[at])
                    .collect();
                for ts in safe_point..=8 {
                    let (before, after) = (read(&records, ts), read(kept.iter().copied(), ts));
                    assert_eq!(before, after, "{records:?} {safe_point} {ts}");
                }
            }
        }
    }

    /// A record that no read from the safe point on depends on is never kept permanently.
    #[test]
    fn every_kept_record_is_needed_by_some_read() {
        for records in histories() {
            for safe_point in 0..=6 {
                let mut decision = Decision::new(TimeStamp::new(safe_point));
                for (at, record) in records.iter().enumerate() {
                    if action(&mut decision, record) != VersionAction::Keep
                        || record.commit > safe_point
                    {
                        continue;
                    }
                    // Writers need it.
                    if record.commit == safe_point && record.kind == WriteType::Rollback {
                        continue;
                    }
                    let without = records.iter().enumerate().filter(|(n, _)| *n != at);
                    let without: Vec<_> = without.map(|(_, record)| record).collect();
                    let needed = (safe_point..=8)
                        .any(|ts| read(&records, ts) != read(without.iter().copied(), ts));
                    assert!(needed, "{record:?} of {records:?} at {safe_point}");
                }
            }
        }
    }

    /// The transaction may still send a late request, which must find the rollback.
    #[test]
    fn rollback_at_the_safe_point_is_kept() {
        let ts = TimeStamp::new(20);
        let rollback = Write::new_rollback(ts, Protected::Yes);
        let overlapped = |kind| Write::new(kind, ts.prev(), None).with_overlapped_rollback(None);
        for record in [
            rollback,
            overlapped(WriteType::Delete),
            overlapped(WriteType::Lock),
        ] {
            let action = |safe_point| Decision::new(safe_point).next(ts, &record.as_ref());
            assert_eq!(action(ts), VersionAction::Keep, "{record:?}");
            assert_ne!(action(ts.next()), VersionAction::Keep, "{record:?}");
            assert_eq!(due(ts, &record.as_ref()), Some(ts.next()));
        }
    }
}
