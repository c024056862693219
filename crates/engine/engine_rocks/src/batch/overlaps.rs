//! Removes the overlaps between the range deletions of one write batch.
//!
//! RocksDB ends a memtable only between batches, and one batch of a Raft log's replay can hold
//! thousands of overlapping deletions, which take quadratic memory (see `range_tombstones`).
//!
//! A batch is atomic, so no reader sees the state between two of its deletions. Where they overlap,
//! the later one alone has the same effect: it also removes the keys that were put in between. So
//! each deletion keeps its place in the batch, but only the parts that no later one covers. Of
//! `[a, c)`, `[a, d)` and `[b, e)`, the parts `[a, b)` and `[b, e)` remain.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{DELETE_RANGE, HEADER_LEN, encode_record, take_record};

type Keys<'a> = Range<&'a [u8]>;

/// A range deletion in the representation of a batch.
struct Deletion<'a> {
    /// Where its record is.
    bytes: Range<usize>,
    cf_id: u32,
    keys: Keys<'a>,
}

/// Returns a batch with the same effect as `rep`, which has `count` records, and its own count.
/// The header is copied as it is.
pub(super) fn remove(rep: &[u8], count: u32) -> (Vec<u8>, u32) {
    let deletions = find_deletions(rep).expect("the engine has encoded the batch itself");

    let mut covered_by_cf: BTreeMap<u32, Covered<'_>> = BTreeMap::new();
    let mut remainders = Vec::with_capacity(deletions.len());
    for deletion in deletions.iter().rev() {
        let covered = covered_by_cf.entry(deletion.cf_id).or_default();
        remainders.push(covered.add(deletion.keys.clone()));
    }
    remainders.reverse();

    let mut new_rep = Vec::with_capacity(rep.len());
    let mut new_count = count;
    let mut copied_up_to = 0;
    for (deletion, parts) in deletions.iter().zip(remainders) {
        new_rep.extend_from_slice(&rep[copied_up_to..deletion.bytes.start]);
        copied_up_to = deletion.bytes.end;
        new_count -= 1;

        for part in parts {
            let bounds = [part.start, part.end];
            encode_record(&mut new_rep, DELETE_RANGE, deletion.cf_id, &bounds);
            new_count += 1;
        }
    }
    new_rep.extend_from_slice(&rep[copied_up_to..]);

    (new_rep, new_count)
}

/// Returns `None` if the batch is malformed.
fn find_deletions(rep: &[u8]) -> Option<Vec<Deletion<'_>>> {
    let mut deletions = Vec::new();
    let mut rest = rep.get(HEADER_LEN..)?;

    while !rest.is_empty() {
        let record_start = rep.len() - rest.len();
        let record = take_record(&mut rest)?;

        if DELETE_RANGE.contains(record.tag) {
            deletions.push(Deletion {
                bytes: record_start..rep.len() - rest.len(),
                cf_id: record.cf_id,
                keys: record.key..record.value_or_end,
            });
        }
    }
    Some(deletions)
}

/// The keys that later deletions cover, as disjoint ranges.
#[derive(Default)]
struct Covered<'a> {
    ends_by_start: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Covered<'a> {
    /// Adds `keys`, and returns the parts of them that were not covered before.
    fn add(&mut self, keys: Keys<'a>) -> Vec<Keys<'a>> {
        let mut new_parts = Vec::new();
        let mut union = keys.clone();

        // The loop merges the overlapping ranges from the right, and collects the gaps.
        let mut gap_end = keys.end;
        while let Some(covered) = self.last_before(keys.end)
            && covered.end > keys.start
        {
            if covered.end < gap_end {
                new_parts.push(covered.end..gap_end);
            }
            gap_end = covered.start;

            self.ends_by_start.remove(covered.start);
            union = union.start.min(covered.start)..union.end.max(covered.end);
        }
        if keys.start < gap_end {
            new_parts.push(keys.start..gap_end);
        }

        self.ends_by_start.insert(union.start, union.end);
        new_parts
    }

    /// Returns the last range that starts before `key`.
    fn last_before(&self, key: &'a [u8]) -> Option<Keys<'a>> {
        let mut before = self.ends_by_start.range::<&[u8], _>(..key);

        before.next_back().map(|(start, end)| *start..*end)
    }
}

#[cfg(test)]
mod tests {
    use engine_traits::{Cf, WriteBatch as _};

    use super::*;
    use crate::batch::RocksWriteBatch;

    fn batch() -> RocksWriteBatch {
        RocksWriteBatch::new([0, 1, 200, 3])
    }

    #[test]
    fn deletion_keeps_its_place_and_the_parts_that_no_later_one_covers() {
        let mut written = batch();
        written.delete_range(Cf::Default, b"a", b"z");
        written.put(Cf::Default, b"b", &[7; 300]);
        written.delete_range(Cf::Write, b"a", b"c");
        written.delete(Cf::Lock, b"c");
        written.delete_range(Cf::Default, b"c", b"e");
        written.delete_range(Cf::Default, b"d", b"f");
        written.delete_range(Cf::Default, b"x", b"z");
        written.put(Cf::Write, b"b", b"");

        let mut expected = batch();
        expected.delete_range(Cf::Default, b"f", b"x");
        expected.delete_range(Cf::Default, b"a", b"c");
        expected.put(Cf::Default, b"b", &[7; 300]);
        expected.delete_range(Cf::Write, b"a", b"c");
        expected.delete(Cf::Lock, b"c");
        expected.delete_range(Cf::Default, b"c", b"d");
        expected.delete_range(Cf::Default, b"d", b"f");
        expected.delete_range(Cf::Default, b"x", b"z");
        expected.put(Cf::Write, b"b", b"");

        let finished = written.finish().unwrap();
        assert_eq!(finished[HEADER_LEN..], expected.rep[HEADER_LEN..]);
        assert_eq!(rocksdb::WriteBatch::from_data(&finished).len(), 9);
    }

    #[test]
    fn trims_of_a_log_leave_one_tombstone() {
        let mut trims = batch();
        for end in 1..=15_000_u32 {
            trims.delete_range(Cf::Default, b"", &end.to_be_bytes());
        }

        let mut last_trim = batch();
        last_trim.delete_range(Cf::Default, b"", &15_000_u32.to_be_bytes());

        assert_eq!(trims.finish().unwrap(), last_trim.finish().unwrap());
    }
}
