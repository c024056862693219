//! The keys that writes change in the write column family, for as long as a scan may miss them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::Cf;

/// Appended to a user key, it sorts above all its versions.
const AFTER_VERSIONS: [u8; 9] = [u8::MAX; 9];

/// The memory for completed writes: about 20,000 keys.
pub(super) const LOG_BYTES_MAX: usize = 2 << 20;
/// What a write takes in the log beside its keys.
const WRITE_OVERHEAD_BYTES: usize = 128;

/// What one batch changes in the write column family, as ranges of whole user keys.
#[derive(Clone, Debug, Default)]
pub struct BatchChanges {
    /// The start and the end of each range, without gaps.
    bytes: Vec<u8>,
    /// The lengths of those two.
    lengths: Vec<(usize, usize)>,
}

impl BatchChanges {
    /// Records a change of the entries from `first` to `last`, unless they are in another column
    /// family.
    pub fn add(&mut self, cf: Cf, first: &[u8], last: &[u8]) {
        if cf != Cf::Write {
            return;
        }

        // The bounds of a range deletion have no timestamp. Their prefixes only widen the range.
        let start = cf.prefix(first).unwrap_or(first);
        let last_prefix = cf.prefix(last).unwrap_or(last);

        self.bytes.extend_from_slice(start);
        self.bytes.extend_from_slice(last_prefix);
        self.bytes.extend_from_slice(&AFTER_VERSIONS);

        let end_length = last_prefix.len() + AFTER_VERSIONS.len();
        self.lengths.push((start.len(), end_length));
    }

    /// Adds the changes of another batch.
    pub fn append(&mut self, other: &BatchChanges) {
        self.bytes.extend_from_slice(&other.bytes);
        self.lengths.extend_from_slice(&other.lengths);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<&[u8]>> {
        let mut unread = self.bytes.as_slice();

        self.lengths.iter().map(move |(start_length, end_length)| {
            let (start, rest) = unread.split_at(*start_length);
            let (end, rest) = rest.split_at(*end_length);

            unread = rest;
            start..end
        })
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + size_of_val(self.lengths.as_slice()) + WRITE_OVERHEAD_BYTES
    }
}

/// The writes that are in flight, and the last completed ones.
#[derive(Default)]
pub(super) struct ChangeLog {
    last_write_id: u64,
    in_flight: BTreeMap<u64, BatchChanges>,
    file_changes_in_flight: usize,
    /// Each with a sequence number at which it is visible, in ascending order.
    completed: VecDeque<(u64, BatchChanges)>,
    completed_bytes: usize,
    /// An older snapshot may lack a change that is not in the log.
    complete_since: u64,
}

impl ChangeLog {
    pub(super) fn begin_write(&mut self, keys: BatchChanges) -> u64 {
        self.last_write_id += 1;
        self.in_flight.insert(self.last_write_id, keys);

        self.last_write_id
    }

    pub(super) fn end_write(&mut self, write_id: u64, sequence: u64) {
        let keys = self.in_flight.remove(&write_id).expect("it has begun");
        let last_sequence = self.completed.back().map_or(0, |(sequence, _)| *sequence);

        self.completed_bytes += keys.memory_bytes();
        self.completed
            .push_back((sequence.max(last_sequence), keys));

        while self.completed_bytes > LOG_BYTES_MAX {
            let (sequence, keys) = self.completed.pop_front().expect("it has bytes");

            self.completed_bytes -= keys.memory_bytes();
            self.complete_since = self.complete_since.max(sequence);
        }
    }

    pub(super) fn begin_file_change(&mut self) {
        self.file_changes_in_flight += 1;
    }

    pub(super) fn end_file_change(&mut self, sequence: u64) {
        self.file_changes_in_flight -= 1;
        self.complete_since = self.complete_since.max(sequence + 1);
    }

    /// Returns all that the snapshot at `sequence` may lack, or `None` if that is unknown.
    pub(super) fn changes_since(
        &self,
        sequence: u64,
    ) -> Option<impl Iterator<Item = Range<&[u8]>>> {
        if sequence < self.complete_since || self.file_changes_in_flight > 0 {
            return None;
        }

        let newest_first = self.completed.iter().rev();
        let later = newest_first.take_while(move |(visible_at, _)| *visible_at > sequence);

        let writes = later.map(|(_, keys)| keys).chain(self.in_flight.values());
        Some(writes.flat_map(BatchChanges::ranges))
    }
}
