//! The changes that wait to be put in order. No IO.
//!
//! A store's scan finds changes in key order, so a watch that is far behind can deliver none until
//! it has seen them all. If they do not fit, the buffer drops the latest ones and notes where its
//! slice of time ends. The watch then delivers that slice, and subscribes again for the next.

use std::collections::BTreeMap;

use txn_types::TimeStamp;

use super::Change;
use super::matcher::bytes_of_change;

#[derive(Default)]
pub(super) struct Buffer {
    /// This order also drops the changes that a new subscription repeats.
    commits: BTreeMap<TimeStamp, BTreeMap<Vec<u8>, Change>>,
    bytes: usize,
    /// The commits above this timestamp are ignored.
    pub(super) slice_end: Option<TimeStamp>,
}

impl Buffer {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, commit_ts: TimeStamp, change: Change) {
        if self.slice_end.is_some_and(|end| commit_ts > end) {
            return;
        }
        self.bytes += bytes_of_change(&change);

        let changes = self.commits.entry(commit_ts).or_default();
        if let Some(repeated) = changes.insert(change.key.clone(), change) {
            self.bytes -= bytes_of_change(&repeated);
        }
    }

    /// Takes the oldest commit, unless it lies above `ts`.
    pub(super) fn pop_up_to(&mut self, ts: TimeStamp) -> Option<(TimeStamp, Vec<Change>)> {
        let oldest = self.commits.first_entry();
        let (commit_ts, changes) = oldest.filter(|entry| *entry.key() <= ts)?.remove_entry();

        self.bytes -= changes.values().map(bytes_of_change).sum::<usize>();
        Some((commit_ts, changes.into_values().collect()))
    }

    /// Shortens the slice until it fits. Returns false if one commit alone is too large.
    pub(super) fn shrink_to(&mut self, limit_bytes: usize) -> bool {
        while self.bytes > limit_bytes
            && self.commits.len() > 1
            && let Some((commit_ts, changes)) = self.commits.pop_last()
        {
            self.bytes -= changes.values().map(bytes_of_change).sum::<usize>();
            self.slice_end = Some(commit_ts.prev());
        }
        self.bytes <= limit_bytes
    }
}
