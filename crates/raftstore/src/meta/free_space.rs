//! The free space of the store's disk, for the writes that other stores cause.
//!
//! A leader stops sending when it learns that a follower's disk is full (`disks`). By then more can
//! be in flight than a small reserve holds, so the follower also checks each append and snapshot.

use std::sync::atomic::{AtomicU64, Ordering};

use super::StoreMeta;

/// Apply writes an entry to the WAL, and a flush writes it to an SST before the WAL is deleted.
const COPIES_IN_ENGINE: u64 = 2;
/// The Raft log has one more.
const COPIES_ON_DISK: u64 = COPIES_IN_ENGINE + 1;
/// Entries leave the reserve divided by this. There a store rejects the deletions of clients too.
const UNTOUCHED_SHARE: u64 = 8;
/// An append up to this size is always taken. Conf changes and range deletions are small, and they
/// free space.
const SMALL_APPEND_BYTES: u64 = 16 << 10;

pub(super) struct FreeSpace {
    /// The last measurement, less the entries taken since. Unlimited on an unmonitored disk.
    bytes: AtomicU64,
    reserve: AtomicU64,
}

impl Default for FreeSpace {
    fn default() -> Self {
        FreeSpace {
            bytes: AtomicU64::new(u64::MAX),
            reserve: AtomicU64::new(0),
        }
    }
}

impl StoreMeta {
    /// Returns the disk space that the followers' unapplied entries will take.
    #[doc(hidden)]
    pub fn space_for_backlog(&self) -> u64 {
        self.backlog_bytes() * COPIES_IN_ENGINE
    }

    /// Records the bytes that are free once the backlog is applied and the memtables are flushed,
    /// and how many of them are the reserve.
    #[doc(hidden)]
    pub fn set_free_space(&self, bytes: u64, reserve: u64) {
        self.free_space.bytes.store(bytes, Ordering::Relaxed);
        self.free_space.reserve.store(reserve, Ordering::Relaxed);
    }

    /// Returns the free bytes, including the reserve.
    #[doc(hidden)]
    pub fn free_space(&self) -> u64 {
        self.free_space.bytes.load(Ordering::Relaxed)
    }

    /// Returns the free bytes above the reserve.
    #[doc(hidden)]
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
        let take = |free: u64| free.checked_sub(needed).filter(|left| *left >= untouched);

        let taken = self
            .free_space
            .bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        taken.is_ok() || entry_bytes <= SMALL_APPEND_BYTES
    }

    fn disk_reserve(&self) -> u64 {
        self.free_space.reserve.load(Ordering::Relaxed)
    }
}
