//! Flushes the memtable of the lock column family once its tombstones slow down scans.
//!
//! Every transaction leaves a lock and a tombstone for each key, and every scan skips those in its
//! range. RocksDB has a trigger for that, but in the engine of a store it would flush all column
//! families, many times a second. As with that trigger, the next write starts the flush.

use std::sync::atomic::{AtomicBool, Ordering};

use engine_traits::Cf;
use rocksdb::properties::{NUM_ENTRIES_ACTIVE_MEM_TABLE, NUM_IMMUTABLE_MEM_TABLE};

use crate::database::Database;
use crate::thread_counters::memtable_steps;

/// The memtable entries that one movement of an iterator may skip. So many take less than 0.5 ms,
/// and a flush for them is cheap.
const SKIPPED_ENTRIES_MAX: u64 = 4096;

#[derive(Default)]
pub(crate) struct LockTombstones {
    has_slowed_a_scan: AtomicBool,
}

impl LockTombstones {
    /// Runs one movement of an iterator over the lock column family.
    pub(crate) fn watch(&self, movement: impl FnOnce()) {
        let steps_before = memtable_steps();
        movement();

        if memtable_steps().saturating_sub(steps_before) >= SKIPPED_ENTRIES_MAX {
            self.has_slowed_a_scan.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the caller should start a flush now.
    pub(crate) fn take_flush_request(&self, database: &Database) -> bool {
        // The load keeps writers from contending for the cache line.
        let is_requested = self.has_slowed_a_scan.load(Ordering::Relaxed)
            && self.has_slowed_a_scan.swap(false, Ordering::Relaxed);

        // The scan may have read a memtable that is being flushed already.
        is_requested
            && database.property(Cf::Lock, NUM_IMMUTABLE_MEM_TABLE) == 0
            && database.property(Cf::Lock, NUM_ENTRIES_ACTIVE_MEM_TABLE) >= SKIPPED_ENTRIES_MAX
    }
}
