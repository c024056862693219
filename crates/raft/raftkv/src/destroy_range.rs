//! Deletes the keys of a destroyed range from this store, regardless of region boundaries.
//!
//! TiDB destroys one range for each dropped table, partition and index, and most are small or
//! empty. Their keys are deleted one by one, because every range tombstone slows down all reads of
//! its memtable. Only a large range is worth a log GC of all regions.

use std::sync::Arc;

use engine_traits::{
    Cf, EngineIterator as _, EngineRange, IterOptions, KvEngine, WriteBatch as _, WriteOptions,
};
use futures::future::{FutureExt as _, ready};
use kv::in_memory_locks::LocksInWrite;
use kv::space::DeleteAll;
use kv::{Modify, Result};
use txn_types::Key;

use crate::commands::CommandQueue;
use crate::maintenance::shrink_logs;
use crate::observation::Unobservable;
use crate::regions::{RegionView, Regions};

/// A range is small if it has at most this many keys and bytes in each column family.
const SMALL_KEYS_MAX: usize = 1024;
const SMALL_BYTES_MAX: usize = 1 << 20;

enum RangeSize {
    Small,
    Large,
}

/// Returns a function that deletes a key range and its in-memory locks.
pub(crate) fn delete_all(
    engine: impl KvEngine,
    regions: Arc<Regions>,
    commands: CommandQueue,
) -> DeleteAll {
    // This deletes within the call, and so under the fence of the watch.
    Box::new(
        move |start, end, _watch| match delete(&engine, &regions, &start, &end) {
            Ok(RangeSize::Small) => ready(Ok(())).boxed(),
            // The Raft entries that wrote the range take as much space as the range did.
            Ok(RangeSize::Large) => shrink_logs(&commands).map(Ok).boxed(),
            Err(error) => ready(Err(error)).boxed(),
        },
    )
}

/// The destroyer holds the range latch, so no restore or ingest adds keys after the scan.
fn delete(engine: &impl KvEngine, regions: &Regions, start: &Key, end: &Key) -> Result<RangeSize> {
    let range = keys::data_key(start.as_encoded())..keys::data_end_key(end.as_encoded());

    let mut size = RangeSize::Small;
    let mut deletes_stored_locks = false;
    let mut batch = engine.write_batch();
    for cf in Cf::DATA {
        let len_before = batch.len();
        match keys_if_small(engine, cf, &range) {
            Some(keys) => keys.iter().for_each(|key| batch.delete(cf, key)),
            None => {
                batch.delete_range(cf, &range.start, &range.end);
                size = RangeSize::Large;
            }
        }
        deletes_stored_locks |= cf == Cf::Lock && batch.len() > len_before;
    }

    let views = views_in(regions, &range);
    let lock_deletion = [Modify::DeleteRange(Cf::Lock, start.clone(), end.clone())];
    let memory_locks: Vec<_> = views
        .iter()
        .filter_map(|view| view.locks.write_begins(&lock_deletion))
        .collect();

    engine.write(batch, &WriteOptions::SYNCED)?;

    memory_locks.into_iter().for_each(LocksInWrite::applied);
    if deletes_stored_locks {
        regions.lock_trackers.clear();
        end_observations(regions, &range);
    }
    for view in views {
        view.size_estimate.invalidate();
    }
    Ok(size)
}

fn views_in(regions: &Regions, range: &EngineRange) -> Vec<Arc<RegionView>> {
    regions.matching(|view| {
        let region = view.region();
        keys::data_key(region.get_start_key()) < range.end
            && range.start < keys::data_end_key(region.get_end_key())
    })
}

/// Makes the change feeds of a range scan its locks anew. The views are listed after the deletion,
/// because a split may have added regions since it began.
fn end_observations(regions: &Regions, range: &EngineRange) {
    for view in views_in(regions, range) {
        let reason = Unobservable::LocksDestroyed;
        regions.listeners.end(view.region_id, &reason);
    }
}

/// Returns the keys of a range, or `None` if it is large or cannot be read.
fn keys_if_small(engine: &impl KvEngine, cf: Cf, range: &EngineRange) -> Option<Vec<Vec<u8>>> {
    let options = IterOptions {
        fill_cache: false,
        max_skipped_internal: SMALL_KEYS_MAX as u64,
        ..IterOptions::between(range.start.clone(), range.end.clone())
    };
    let mut entries = engine.iter(cf, options).ok()?;
    entries.seek_to_first().ok()?;

    let mut keys = Vec::new();
    let mut bytes = 0;
    while entries.valid() {
        keys.push(entries.key().to_vec());
        bytes += entries.key().len() + entries.value().len();
        if keys.len() > SMALL_KEYS_MAX || bytes > SMALL_BYTES_MAX {
            return None;
        }
        entries.next().ok()?;
    }
    Some(keys)
}
