//! The incremental scan of a subscription's snapshot: its locks, then its commits above the
//! checkpoint, then its raw versions above the checkpoint. It proceeds in small chunks.
//!
//! The read of a whole range is the same scan without the locks, and with each key's version at the
//! checkpoint.

use std::collections::VecDeque;

use engine_traits::{Cf, EngineRange, NewerEntries, ReadOptions, Snapshot};
use mvcc::{POINTER_DISTANCE_MIN, is_raw_key};
use txn_types::reserved::is_encoded_reserved;
use txn_types::{Key, KeyRange, LastChange, LockType, TimeStamp, Write, WriteType};

use crate::event::{End, KeyKinds, RangeRead, ReadPurpose, Request, Scanned};
use crate::lock_tracker::writing_lock;

/// A chunk ends after this many bytes of results, or this many entries read.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_ENTRIES: usize = 4096;

/// The first byte of each raw key under API V2.
const RAW_PREFIX: &[u8] = b"r";

/// The older versions of a key that are still wanted.
#[derive(Clone, Copy)]
enum Older {
    All,
    /// A pointer names the next one.
    At(TimeStamp),
    None,
}

/// Selects among the versions of each key, which come from the newest to the oldest.
struct Versions {
    checkpoint: TimeStamp,
    until: TimeStamp,
    /// The last key that has had a wanted version. `None` if only the versions above the checkpoint
    /// are wanted, and not the one that a read there finds.
    last_key: Option<(Vec<u8>, Older)>,
}

impl Versions {
    fn wants(&self, key: &[u8], ts: TimeStamp) -> bool {
        if ts > self.until {
            return false;
        }

        match &self.last_key {
            None => ts > self.checkpoint,
            Some((last, Older::At(target))) if last == key => ts == *target,
            Some((last, Older::None)) if last == key => false,
            Some(_) => true,
        }
    }

    fn continue_with(&mut self, key: &[u8], wanted: Older) {
        if let Some((last, older)) = &mut self.last_key {
            key.clone_into(last);
            *older = wanted;
        }
    }

    /// Notes that a wanted version was a put or a deletion.
    fn found(&mut self, key: &[u8], ts: TimeStamp) {
        match ts > self.checkpoint {
            true => self.continue_with(key, Older::All),
            false => self.continue_with(key, Older::None),
        }
    }

    /// Notes that a wanted version was a lock or a rollback. Its pointer hides the versions that
    /// were ingested below it from clients and from a base, and so from copies and digests too.
    fn follow_pointer(&mut self, key: &[u8], pointer: LastChange) {
        match pointer {
            LastChange::NotExist => self.continue_with(key, Older::None),
            LastChange::Exist { ts, versions } if versions >= POINTER_DISTANCE_MIN => {
                self.continue_with(key, Older::At(ts));
            }
            LastChange::Exist { .. } | LastChange::Unknown => {}
        }
    }

    /// Returns the timestamp up to which no version is wanted.
    fn floor(&self) -> u64 {
        match self.last_key {
            Some(_) => 0,
            None => self.checkpoint.into_inner(),
        }
    }
}

pub(crate) struct IncrementalScan<S> {
    snapshot: S,
    versions: Versions,
    /// The column families that remain, each with its range. The first is being read.
    parts: VecDeque<(Cf, EngineRange)>,
    /// The iterator of the first part, once it is needed.
    entries: Option<Box<dyn NewerEntries>>,
}

fn engine_range(range: &KeyRange) -> EngineRange {
    keys::data_key(&range.start)..keys::data_end_key(&range.end)
}

/// Returns the part of an encoded range that has the raw keys of API V2.
pub(crate) fn raw_part(range: &KeyRange) -> Option<KeyRange> {
    range.intersection(&KeyRange::with_prefix(RAW_PREFIX))
}

impl<S: Snapshot> IncrementalScan<S> {
    /// `range` is `None` if the subscription has no key in its region.
    pub(crate) fn of_request(snapshot: S, range: Option<&KeyRange>, request: &Request) -> Self {
        let versions = Versions {
            checkpoint: request.checkpoint,
            until: request.until,
            last_key: None,
        };

        IncrementalScan::new(snapshot, range, request.kinds, versions)
    }

    pub(crate) fn of_read(snapshot: S, read: &RangeRead, kinds: KeyKinds) -> Self {
        let versions = Versions {
            checkpoint: read.from,
            until: match read.purpose {
                ReadPurpose::Copy => TimeStamp::max(),
                ReadPurpose::Digest => read.from,
            },
            last_key: Some((Vec::new(), Older::All)),
        };

        let mut scan = IncrementalScan::new(snapshot, Some(&read.range), kinds, versions);
        scan.parts.retain(|(cf, _)| *cf != Cf::Lock);
        scan
    }

    fn new(snapshot: S, range: Option<&KeyRange>, kinds: KeyKinds, versions: Versions) -> Self {
        let mut parts = VecDeque::new();

        if let Some(range) = range.filter(|_| kinds.has_transactional()) {
            parts.push_back((Cf::Lock, engine_range(range)));
            parts.push_back((Cf::Write, engine_range(range)));
        }
        if let Some(range) = range.and_then(raw_part).filter(|_| kinds.has_raw()) {
            parts.push_back((Cf::Default, engine_range(&range)));
        }

        IncrementalScan {
            snapshot,
            versions,
            parts,
            entries: None,
        }
    }

    pub(crate) fn has_read_locks(&self) -> bool {
        self.parts.front().is_none_or(|(cf, _)| *cf != Cf::Lock)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns the next results, which may be none although the scan is not complete.
    pub(crate) fn next_chunk(&mut self) -> Result<Vec<Scanned>, End> {
        let mut chunk = Vec::new();
        let mut bytes = 0;

        for _ in 0..CHUNK_ENTRIES {
            let Some((cf, range)) = self.parts.front().filter(|_| bytes < CHUNK_BYTES) else {
                break;
            };

            let entries = match &mut self.entries {
                Some(entries) => entries,
                // No SST of the lock column family is skipped: its keys have no timestamps.
                unopened => {
                    let ts = self.versions.floor();
                    let entries = self.snapshot.newer_entries(*cf, range.clone(), ts);
                    unopened.insert(entries.map_err(End::unreadable)?)
                }
            };
            let Some((data_key, value)) = entries.next_entry().map_err(End::unreadable)? else {
                self.parts.pop_front();
                self.entries = None;
                continue;
            };

            let key = keys::origin_key(data_key).map_err(End::unreadable)?;
            let scanned = match cf {
                _ if is_encoded_reserved(key) => None,
                Cf::Lock | Cf::Write if is_raw_key(*cf, key) => None,
                Cf::Lock => scanned_lock(&self.snapshot, key, value)?,
                Cf::Write => scanned_commit(&self.snapshot, key, value, &mut self.versions)?,
                _ => scanned_raw(key, value, &mut self.versions)?,
            };
            if let Some(scanned) = scanned {
                bytes += key.len() + value.len() + long_value_bytes(&scanned);
                chunk.push(scanned);
            }
        }
        Ok(chunk)
    }
}

/// Returns the first key in `range` that a transaction has locked for a new version.
pub(crate) fn first_lock_of(
    snapshot: &impl Snapshot,
    range: &KeyRange,
    start_ts: TimeStamp,
) -> Result<Option<Vec<u8>>, End> {
    let entries = snapshot.newer_entries(Cf::Lock, engine_range(range), 0);
    let mut entries = entries.map_err(End::unreadable)?;

    while let Some((data_key, value)) = entries.next_entry().map_err(End::unreadable)? {
        let key = keys::origin_key(data_key).map_err(End::unreadable)?;
        if is_raw_key(Cf::Lock, key) {
            continue;
        }

        if writing_lock(value)?.is_some_and(|lock| lock.ts == start_ts) {
            return Ok(Some(key.to_vec()));
        }
    }
    Ok(None)
}

fn long_value_bytes(scanned: &Scanned) -> usize {
    match scanned {
        Scanned::Lock { long_value, .. } | Scanned::Commit { long_value, .. } => {
            long_value.as_ref().map_or(0, Vec::len)
        }
        Scanned::Raw { .. } => 0,
    }
}

fn scanned_lock(
    snapshot: &impl Snapshot,
    key: &[u8],
    value: &[u8],
) -> Result<Option<Scanned>, End> {
    let Some(lock) = writing_lock(value)? else {
        return Ok(None);
    };

    let long_value = match (lock.lock_type, &lock.short_value) {
        (LockType::Put, None) => Some(read_long_value(snapshot, key, lock.ts)?),
        _ => None,
    };
    Ok(Some(Scanned::Lock {
        key: key.to_vec(),
        lock: Box::new(lock),
        long_value,
    }))
}

fn scanned_commit(
    snapshot: &impl Snapshot,
    versioned_key: &[u8],
    value: &[u8],
    versions: &mut Versions,
) -> Result<Option<Scanned>, End> {
    let (key, commit_ts) = Key::split_on_ts_for(versioned_key).map_err(End::unreadable)?;
    if !versions.wants(key, commit_ts) {
        return Ok(None);
    }

    let write = Write::parse(value).map_err(End::unreadable)?;
    if !write.write_type.is_data() {
        versions.follow_pointer(key, write.last_change);
        return Ok(None);
    }
    versions.found(key, commit_ts);

    // The fence names a newer version, which GC has removed before this one.
    let is_obsolete = |fence: TimeStamp| !fence.is_zero() && fence <= versions.checkpoint;
    if write.gc_fence.is_some_and(is_obsolete) {
        return Ok(None);
    }

    let long_value = match (write.write_type, &write.short_value) {
        (WriteType::Put, None) => Some(read_long_value(snapshot, key, write.start_ts)?),
        _ => None,
    };
    Ok(Some(Scanned::Commit {
        key: key.to_vec(),
        commit_ts,
        write,
        long_value,
    }))
}

fn scanned_raw(
    versioned_key: &[u8],
    stored: &[u8],
    versions: &mut Versions,
) -> Result<Option<Scanned>, End> {
    let (key, ts) = Key::split_on_ts_for(versioned_key).map_err(End::unreadable)?;
    if !versions.wants(key, ts) {
        return Ok(None);
    }
    versions.found(key, ts);

    Ok(Some(Scanned::Raw {
        key: key.to_vec(),
        ts,
        stored: stored.to_vec(),
    }))
}

fn read_long_value(
    snapshot: &impl Snapshot,
    key: &[u8],
    start_ts: TimeStamp,
) -> Result<Vec<u8>, End> {
    let versioned_key = Key::from_encoded_slice(key).append_ts(start_ts);
    let data_key = keys::data_key(versioned_key.as_encoded());
    let options = ReadOptions {
        fill_cache: false,
        ..ReadOptions::default()
    };

    let value = snapshot.get_with(Cf::Default, &data_key, &options, <[u8]>::to_vec);
    let missing = || End::Unreadable(format!("a value of the transaction {start_ts} is missing"));
    value.map_err(End::unreadable)?.ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{KvEngine as _, WriteBatch as _, WriteOptions};

    use super::*;

    /// The key has puts at 10 and 20, and a rollback with this pointer at 30.
    fn versions_in(purpose: ReadPurpose, from: u64, pointer: LastChange) -> Vec<u64> {
        let put = Write::new(WriteType::Put, 1.into(), Some(b"v".to_vec()));
        let mut rollback = Write::new(WriteType::Rollback, 30.into(), None);
        rollback.last_change = pointer;

        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for (ts, record) in [(10, &put), (20, &put), (30, &rollback)] {
            let key = Key::from_raw(b"k").append_ts(ts.into());
            batch.put(
                Cf::Write,
                &keys::data_key(key.as_encoded()),
                &record.to_bytes(),
            );
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let read = RangeRead {
            purpose,
            range: KeyRange::default(),
            from: from.into(),
            until: 40.into(),
        };
        let mut scan = IncrementalScan::of_read(engine.snapshot(), &read, KeyKinds::Transactional);

        let commit_ts_of = |found| match found {
            Scanned::Commit { commit_ts, .. } => Some(commit_ts.into_inner()),
            _ => None,
        };
        scan.next_chunk()
            .unwrap()
            .into_iter()
            .filter_map(commit_ts_of)
            .collect()
    }

    #[test]
    fn scan_skips_raw_keys_among_locks_and_write_records() {
        let put = Write::new(WriteType::Put, 1.into(), Some(b"v".to_vec())).to_bytes();
        let version = Key::from_raw(b"k").append_ts(10.into());

        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        batch.put(Cf::Lock, &keys::data_key(b"a"), b"raw");
        batch.put(Cf::Write, &keys::data_key(b"a"), b"raw");
        batch.put(Cf::Write, &keys::data_key(b"a longer raw key"), &put);
        batch.put(Cf::Write, &keys::data_key(version.as_encoded()), &put);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let range = KeyRange::default();
        let request = Request {
            region_id: 1,
            version: 1,
            range: range.clone(),
            checkpoint: TimeStamp::zero(),
            until: TimeStamp::max(),
            kinds: KeyKinds::Transactional,
        };
        let mut scan = IncrementalScan::of_request(engine.snapshot(), Some(&range), &request);

        let chunk = scan.next_chunk().unwrap();
        assert!(matches!(chunk[..], [Scanned::Commit { .. }]), "{chunk:?}");

        let first_lock = first_lock_of(&engine.snapshot(), &range, 1.into());
        assert_eq!(first_lock, Ok(None));
    }

    #[test]
    fn digest_and_copy_have_the_version_that_a_client_reads() {
        let to_first_put = |versions| LastChange::Exist {
            ts: 10.into(),
            versions,
        };

        // For the copy, the rollback has come between the start of an ingest and its effect.
        for (purpose, from) in [(ReadPurpose::Digest, 40), (ReadPurpose::Copy, 25)] {
            let versions_below = |pointer| versions_in(purpose, from, pointer);

            assert_eq!(versions_below(LastChange::Unknown), [20]);
            assert_eq!(versions_below(to_first_put(7)), [20]);
            assert_eq!(versions_below(to_first_put(8)), [10]);
            assert!(versions_below(LastChange::NotExist).is_empty());
        }
    }
}
