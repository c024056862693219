//! The write batch, built directly in RocksDB's representation.
//!
//! The binding lacks save points and appending; in the representation both need only a length.
//! RocksDB writes this format to its WAL, so the format is stable:
//!
//! - 8 bytes of sequence number, which RocksDB fills in; 4 bytes of count, little-endian;
//! - then records: a tag, the column family id as a varint (except for the default column family),
//!   and one or two byte strings, each with a varint length prefix.
//!
//! A test compares the result with batches that RocksDB builds.

mod overlaps;

use std::borrow::Cow;

use codec::number::{decode_var_u64, encode_var_u64};
use engine_traits::{BatchChanges, Cf, EngineRange, Error, Result, WriteBatch};

const HEADER_LEN: usize = 12;
const COUNT_AT: usize = 8;

/// Tag of an operation in the default column family, and in any other.
#[derive(Clone, Copy)]
struct Tags {
    default_cf: u8,
    other_cf: u8,
}

impl Tags {
    fn contains(self, tag: u8) -> bool {
        tag == self.default_cf || tag == self.other_cf
    }
}

const PUT: Tags = Tags {
    default_cf: 0x1,
    other_cf: 0x5,
};
const DELETE: Tags = Tags {
    default_cf: 0x0,
    other_cf: 0x4,
};
const DELETE_RANGE: Tags = Tags {
    default_cf: 0xf,
    other_cf: 0xe,
};

/// Ids that the database gave its column families, in the order of [`Cf::ALL`].
pub(crate) type CfIds = [u32; Cf::ALL.len()];

/// A batch for a [`RocksEngine`](crate::RocksEngine).
#[derive(Clone, Debug)]
pub struct RocksWriteBatch {
    rep: Vec<u8>,
    count: u32,
    /// Length and count at each save point.
    save_points: Vec<(usize, u32)>,
    cf_ids: CfIds,
    /// Set if a key or value was too large for the format. The entire batch is then rejected.
    oversized: bool,
    /// The ranges that the write latches. Those of rolled back deletions stay, which is harmless.
    pub(crate) deleted_ranges: Vec<EngineRange>,
    /// Likewise with the keys of rolled back operations.
    pub(crate) changed_keys: BatchChanges,
    /// The number of range deletions by column family, likewise.
    pub(crate) range_deletions: [u64; Cf::ALL.len()],
}

impl RocksWriteBatch {
    pub(crate) fn new(cf_ids: CfIds) -> Self {
        let rep = vec![0; HEADER_LEN];
        RocksWriteBatch {
            rep,
            count: 0,
            save_points: Vec::new(),
            cf_ids,
            oversized: false,
            deleted_ranges: Vec::new(),
            changed_keys: BatchChanges::default(),
            range_deletions: [0; Cf::ALL.len()],
        }
    }

    /// Returns the complete representation, in which no two range deletions overlap.
    pub(crate) fn finish(&mut self) -> Result<Cow<'_, [u8]>> {
        if self.oversized {
            return Err(Error::InvalidArgument(
                "a key or value of 4 GiB or more".into(),
            ));
        }

        let may_overlap = self.range_deletions.iter().any(|count| *count > 1);
        if !may_overlap {
            set_count(&mut self.rep, self.count);
            return Ok(Cow::Borrowed(self.rep.as_slice()));
        }

        // The batch itself stays as it is: its caller may keep it after a failed write.
        let (mut rep, count) = overlaps::remove(&self.rep, self.count);
        set_count(&mut rep, count);
        Ok(Cow::Owned(rep))
    }

    fn push(&mut self, tags: Tags, cf: Cf, strings: &[&[u8]]) {
        if strings
            .iter()
            .any(|string| u32::try_from(string.len()).is_err())
        {
            self.oversized = true;
            return;
        }

        encode_record(&mut self.rep, tags, self.cf_ids[cf.index()], strings);
        self.count += 1;
    }

    fn take_save_point(&mut self) -> Result<(usize, u32)> {
        self.save_points
            .pop()
            .ok_or_else(|| Error::InvalidArgument("the batch has no save point".into()))
    }
}

fn set_count(rep: &mut [u8], count: u32) {
    rep[COUNT_AT..HEADER_LEN].copy_from_slice(&count.to_le_bytes());
}

/// Appends a record. RocksDB reads lengths as 32-bit varints, so each string must be below 4 GiB.
fn encode_record(rep: &mut Vec<u8>, tags: Tags, cf_id: u32, strings: &[&[u8]]) {
    match cf_id {
        0 => rep.push(tags.default_cf),
        id => {
            rep.push(tags.other_cf);
            encode_var_u64(rep, id.into());
        }
    }

    for string in strings {
        encode_var_u64(rep, string.len() as u64);
        rep.extend_from_slice(string);
    }
}

/// A record of the representation.
struct Record<'a> {
    tag: u8,
    cf_id: u32,
    key: &'a [u8],
    /// Empty for the deletion of a key.
    value_or_end: &'a [u8],
}

/// Removes the first record from `rest`. Returns `None` if there is none, or if it is malformed.
fn take_record<'a>(rest: &mut &'a [u8]) -> Option<Record<'a>> {
    let tag = *rest.split_off_first()?;

    let names_cf = [PUT.other_cf, DELETE.other_cf, DELETE_RANGE.other_cf].contains(&tag);
    let cf_id = match names_cf {
        true => u32::try_from(decode_var_u64(rest).ok()?).ok()?,
        false => 0,
    };

    let key = take_string(rest)?;
    let value_or_end: &[u8] = match DELETE.contains(tag) {
        true => &[],
        false => take_string(rest)?,
    };

    Some(Record {
        tag,
        cf_id,
        key,
        value_or_end,
    })
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_var_u64(rest).ok()?).ok()?;

    rest.split_off(..length)
}

/// Returns whether a finished batch puts a key into `range`, in any column family.
pub(crate) fn puts_into(rep: &[u8], range: &EngineRange) -> bool {
    let keys = range.start.as_slice()..range.end.as_slice();
    let mut rest = &rep[HEADER_LEN..];

    std::iter::from_fn(|| take_record(&mut rest))
        .any(|record| PUT.contains(record.tag) && keys.contains(&record.key))
}

/// Extracts the column family id from a batch with one empty put that RocksDB built.
pub(crate) fn cf_id_of_probe(rep: &[u8]) -> Option<u32> {
    let (tag, mut rest) = rep.get(HEADER_LEN..)?.split_first()?;
    if *tag == PUT.default_cf {
        return Some(0);
    }
    if *tag != PUT.other_cf {
        return None;
    }

    let id = decode_var_u64(&mut rest).ok()?;
    u32::try_from(id).ok()
}

impl WriteBatch for RocksWriteBatch {
    fn put(&mut self, cf: Cf, key: &[u8], value: &[u8]) {
        self.push(PUT, cf, &[key, value]);
        self.changed_keys.add(cf, key, key);
    }

    fn delete(&mut self, cf: Cf, key: &[u8]) {
        self.push(DELETE, cf, &[key]);
        self.changed_keys.add(cf, key, key);
    }

    fn delete_range(&mut self, cf: Cf, start: &[u8], end: &[u8]) {
        if start < end {
            self.push(DELETE_RANGE, cf, &[start, end]);
            self.deleted_ranges.push(start.to_vec()..end.to_vec());
            self.changed_keys.add(cf, start, end);
            self.range_deletions[cf.index()] += 1;
        }
    }

    fn len(&self) -> usize {
        self.count as usize
    }

    fn byte_size(&self) -> usize {
        self.rep.len()
    }

    fn clear(&mut self) {
        *self = RocksWriteBatch::new(self.cf_ids);
    }

    fn append(&mut self, other: Self) {
        debug_assert_eq!(self.cf_ids, other.cf_ids, "batches of two databases");
        self.rep.extend_from_slice(&other.rep[HEADER_LEN..]);
        self.count += other.count;
        self.oversized |= other.oversized;
        self.deleted_ranges.extend(other.deleted_ranges);
        self.changed_keys.append(&other.changed_keys);

        for cf in Cf::ALL {
            self.range_deletions[cf.index()] += other.range_deletions[cf.index()];
        }
    }

    fn set_save_point(&mut self) {
        self.save_points.push((self.rep.len(), self.count));
    }

    fn rollback_to_save_point(&mut self) -> Result<()> {
        let (len, count) = self.take_save_point()?;
        self.rep.truncate(len);
        self.count = count;
        Ok(())
    }

    fn pop_save_point(&mut self) -> Result<()> {
        self.take_save_point().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the batch that RocksDB builds for the default column family, whose id is 0.
    fn theirs() -> Vec<u8> {
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(b"key", vec![7; 300]);
        batch.delete(b"");
        batch.delete_range(b"a", b"b");
        batch.data().to_vec()
    }

    #[test]
    fn it_builds_what_rocksdb_builds() {
        let mut batch = RocksWriteBatch::new([0, 1, 2, 3]);
        batch.put(Cf::Default, b"key", &[7; 300]);
        batch.set_save_point();
        batch.put(Cf::Write, b"gone", b"");
        batch.rollback_to_save_point().unwrap();
        batch.delete(Cf::Default, b"");
        let mut tail = RocksWriteBatch::new([0, 1, 2, 3]);
        tail.delete_range(Cf::Default, b"a", b"b");
        tail.delete_range(Cf::Default, b"b", b"a");
        batch.append(tail);
        assert_eq!(batch.len(), 3);
        assert_eq!(batch.byte_size(), theirs().len());
        assert_eq!(batch.finish().unwrap(), theirs());
    }

    #[test]
    fn rocksdb_reads_other_column_families_back() {
        #[derive(Default)]
        struct Seen(Vec<(u32, Vec<u8>, Option<Vec<u8>>)>);
        impl rocksdb::WriteBatchIteratorCf for Seen {
            fn put_cf(&mut self, cf: u32, key: &[u8], value: &[u8]) {
                self.0.push((cf, key.to_vec(), Some(value.to_vec())));
            }
            fn delete_cf(&mut self, cf: u32, key: &[u8]) {
                self.0.push((cf, key.to_vec(), None));
            }
            fn merge_cf(&mut self, _: u32, _: &[u8], _: &[u8]) {}
        }
        let mut batch = RocksWriteBatch::new([0, 5, 200, 70_000]);
        batch.put(Cf::Lock, b"k", b"v");
        batch.put(Cf::Raft, b"k", &[1; 20_000]);
        batch.delete(Cf::Write, b"k");
        let mut seen = Seen::default();
        rocksdb::WriteBatch::from_data(&batch.finish().unwrap()).iterate_cf(&mut seen);
        let expected = [
            (5, b"k".to_vec(), Some(b"v".to_vec())),
            (70_000, b"k".to_vec(), Some(vec![1; 20_000])),
            (200, b"k".to_vec(), None),
        ];
        assert_eq!(seen.0, expected);
    }

    #[test]
    fn probe_batch_yields_the_cf_id() {
        for id in [0, 1, 127, 128, 70_000, u32::MAX] {
            let mut probe = RocksWriteBatch::new([id; 4]);
            probe.put(Cf::Lock, b"", b"");
            assert_eq!(cf_id_of_probe(&probe.finish().unwrap()), Some(id));
        }
        assert_eq!(cf_id_of_probe(&[0; HEADER_LEN]), None);
        assert_eq!(cf_id_of_probe(&theirs()[..4]), None);
    }
}
