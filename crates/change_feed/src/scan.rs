//! The incremental scan of a subscription's snapshot: its locks, then its commits above the
//! checkpoint, then its raw versions above the checkpoint. It proceeds in small chunks.

use std::collections::VecDeque;

use engine_traits::internal::{EngineRange, NewerEntries};
use engine_traits::{Cf, ReadOptions, Snapshot};
use txn_types::{Key, KeyRange, LockType, TimeStamp, Write, WriteType};

use crate::event::{End, KeyKinds, Scanned};
use crate::lock_tracker::writing_lock;

/// A chunk ends after this many bytes of results, or this many entries read.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_ENTRIES: usize = 4096;

/// The first byte of each raw key under API V2.
const RAW_PREFIX: &[u8] = b"r";

pub(crate) struct IncrementalScan<S> {
    snapshot: S,
    checkpoint: TimeStamp,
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
    pub(crate) fn new(
        snapshot: S,
        range: Option<&KeyRange>,
        kinds: KeyKinds,
        checkpoint: TimeStamp,
    ) -> Self {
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
            checkpoint,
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
                    let ts = self.checkpoint.into_inner();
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
                Cf::Lock => scanned_lock(&self.snapshot, key, value)?,
                Cf::Write => scanned_commit(&self.snapshot, key, value, self.checkpoint)?,
                _ => scanned_raw(key, value, self.checkpoint)?,
            };
            if let Some(scanned) = scanned {
                bytes += key.len() + value.len() + long_value_bytes(&scanned);
                chunk.push(scanned);
            }
        }
        Ok(chunk)
    }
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
    checkpoint: TimeStamp,
) -> Result<Option<Scanned>, End> {
    let (key, commit_ts) = Key::split_on_ts_for(versioned_key).map_err(End::unreadable)?;
    if commit_ts <= checkpoint {
        return Ok(None);
    }

    let write = Write::parse(value).map_err(End::unreadable)?;
    let long_value = match (write.write_type, &write.short_value) {
        (WriteType::Put, None) => Some(read_long_value(snapshot, key, write.start_ts)?),
        (WriteType::Put | WriteType::Delete, _) => None,
        (WriteType::Lock | WriteType::Rollback, _) => return Ok(None),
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
    checkpoint: TimeStamp,
) -> Result<Option<Scanned>, End> {
    let (key, ts) = Key::split_on_ts_for(versioned_key).map_err(End::unreadable)?;

    Ok((ts > checkpoint).then(|| Scanned::Raw {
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
