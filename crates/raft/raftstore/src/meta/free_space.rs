//! The free space of the store's disk, for the writes that other stores cause.
//!
//! A leader stops sending when it learns that a follower's disk is full (`disks`). By then more can
//! be in flight than a small reserve holds, so the follower also checks each append and snapshot.
//!
//! An entry takes its space long after the follower has admitted it, and the disk is measured in
//! between. So the backlog counts the space until the entry is applied, and a measurement deducts
//! both the backlog and what is admitted while it runs.

use std::sync::atomic::{AtomicU64, Ordering};

use super::StoreMeta;

/// Apply writes an entry to the WAL, and a flush writes it to an SST before the WAL is deleted.
pub(crate) const COPIES_IN_ENGINE: u64 = 2;
/// The Raft log has one more.
pub(crate) const COPIES_ON_DISK: u64 = COPIES_IN_ENGINE + 1;
/// Entries leave the reserve divided by this. There a store rejects the deletions of clients too.
const UNTOUCHED_SHARE: u64 = 8;
/// An append up to this size is always taken. Conf changes and range deletions are small, and they
/// free space.
const SMALL_APPEND_BYTES: u64 = 16 << 10;

pub(super) struct FreeSpace {
    /// The space of all entries that were admitted since the store has started.
    taken: AtomicU64,
    /// The value of `taken` at which the disk is full. Unlimited on an unmonitored disk.
    limit: AtomicU64,
    reserve: AtomicU64,
}

impl Default for FreeSpace {
    fn default() -> Self {
        FreeSpace {
            taken: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            reserve: AtomicU64::new(0),
        }
    }
}

/// The state of the followers when a measurement of the disk has begun.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceMeasurement {
    /// The disk space that their unapplied entries will take.
    pub backlog_bytes: u64,
    taken: u64,
}

impl StoreMeta {
    /// Must be called before the disk is read. An entry that is written in between then counts
    /// twice, whereas the other order would miss it.
    pub fn begin_space_measurement(&self) -> SpaceMeasurement {
        let taken = self.free_space.taken.load(Ordering::Relaxed);

        SpaceMeasurement {
            backlog_bytes: self.backlog_disk_bytes(),
            taken,
        }
    }

    /// Ends a measurement. Records the bytes that are free once its backlog is applied and the
    /// memtables are flushed, and how many of them are the reserve.
    pub fn set_free_space(&self, measurement: SpaceMeasurement, bytes: u64, reserve: u64) {
        let limit = measurement.taken.saturating_add(bytes);

        self.free_space.limit.store(limit, Ordering::Relaxed);
        self.free_space.reserve.store(reserve, Ordering::Relaxed);
    }

    /// Returns the free bytes, including the reserve.
    pub fn free_space(&self) -> u64 {
        let limit = self.free_space.limit.load(Ordering::Relaxed);

        limit.saturating_sub(self.free_space.taken.load(Ordering::Relaxed))
    }

    /// Returns the free bytes above the reserve.
    pub fn disk_headroom(&self) -> u64 {
        self.free_space().saturating_sub(self.disk_reserve())
    }

    /// Returns the bytes that may be written before the disk counts as full.
    pub(crate) fn space_until_full(&self) -> u64 {
        self.free_space().saturating_sub(self.disk_reserve() / 2)
    }

    /// Returns whether a large append would use more than the first eighth of the reserve.
    /// Compactions need the rest.
    pub(crate) fn is_tight_for(&self, entry_bytes: u64) -> bool {
        let left = self
            .free_space()
            .saturating_sub(entry_bytes * COPIES_ON_DISK);
        entry_bytes > SMALL_APPEND_BYTES && left < self.disk_reserve() / 8 * 7
    }

    /// Takes the space for appending and applying entries. Returns `false` if there is too little.
    pub(crate) fn take_space_for_entries(&self, entry_bytes: u64) -> bool {
        let needed = entry_bytes * COPIES_ON_DISK;
        let untouched = self.disk_reserve() / UNTOUCHED_SHARE;
        let limit = self.free_space.limit.load(Ordering::Relaxed);

        let take = |taken: u64| (taken + needed + untouched <= limit).then_some(taken + needed);
        let update = self
            .free_space
            .taken
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take);

        update.is_ok() || entry_bytes <= SMALL_APPEND_BYTES
    }

    fn disk_reserve(&self) -> u64 {
        self.free_space.reserve.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn measurement_deducts_only_the_entries_that_are_admitted_while_it_runs() {
        let meta = StoreMeta::new(1, 1, crate::StoreHooks::default());
        assert!(meta.take_space_for_entries(10 * MIB));

        let measurement = meta.begin_space_measurement();
        assert!(meta.take_space_for_entries(2 * MIB));
        meta.set_free_space(measurement, 10 * MIB, 0);

        assert_eq!(meta.free_space(), 4 * MIB);
        assert!(!meta.take_space_for_entries(2 * MIB));
        assert!(meta.take_space_for_entries(MIB));
    }
}
