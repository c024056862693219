//! In-memory pessimistic locks of a region: a table that complements the lock column family.
//!
//! A transaction detects a lost lock at prewrite, so the table may be lost with the process.
//! Operations that move a region must still carry the locks along, because losing many at once
//! makes many transactions retry:
//!
//! 1. *Leader transfer.* [`RegionLocks::begin_transfer`] stops new locks and returns the existing
//!    ones, to be proposed as writes before the transfer itself. It omits a lock while a write that
//!    removes or replaces it (such as a prewrite) is in flight: that write was proposed earlier,
//!    and the lock would undo it. A failed transfer ends with [`RegionLocks::end_transfer`]; a
//!    successful one ends with [`RegionLocks::step_down`].
//! 2. *Merge.* [`RegionLocks::begin_merge`] returns all locks, including those with a removal in
//!    flight: the source region may no longer apply these removals, and the proposer waits for them
//!    first.
//! 3. *Split.* [`RegionLocks::split`] gives each new region its part. The new version is stamped
//!    first, so that a command with an older snapshot cannot insert a lock into the wrong part. A
//!    removal that is in flight then carries the old version and will be rejected, so its lock
//!    counts as present.
//! 4. *Term and version.* Every read and insert names the term and version of its snapshot. A table
//!    of another term or version may lack locks that existed, so the request must not be served
//!    from it.
//!
//! A lock is marked when the write is submitted, and removed when the write is applied, before any
//! later change of the region is applied. The result of a write of another term or version has no
//! effect on the table. If the lock column family has no lock on the key, no write is needed: see
//! [`RegionLocks::unlock`].
//!
//! The tables must never exceed the byte limits of the region and the store, or wait.

mod lock;
mod table;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engine_traits::{Cf, KvEngine, ReadOptions};
use parking_lot::{RwLock, RwLockWriteGuard};
use txn_types::{Key, Lock};

pub use lock::PessimisticLock;
use table::LockTable;

use crate::{Error, Modify, Result, region_error};

/// Whether a table accepts locks, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockTableStatus {
    /// The table accepts locks.
    Normal,
    /// The leadership is being transferred; the locks were returned for proposing.
    TransferringLeader,
    /// The region is being merged into another; the locks were returned for proposing.
    MergingRegion,
    /// The peer is not the leader.
    NotLeader,
    /// The region is in flashback.
    IsInFlashback,
}

/// The term and version of a region when a snapshot was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionStamp {
    /// The leader's term.
    pub term: u64,
    /// The region's version.
    pub version: u64,
}

/// Memory limits of the lock tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockTableLimits {
    /// Maximum bytes for one region.
    pub region_bytes: usize,
    /// Maximum bytes for all regions of the store.
    pub store_bytes: usize,
}

impl Default for LockTableLimits {
    fn default() -> Self {
        LockTableLimits {
            region_bytes: 512 << 10,
            store_bytes: 100 << 20,
        }
    }
}

/// The memory usage and limits of all lock tables of a store. Clones share it.
#[derive(Clone, Debug)]
pub struct LockTableQuota {
    shared: Arc<Quota>,
}

#[derive(Debug)]
struct Quota {
    used: AtomicUsize,
    region_bytes: AtomicUsize,
    store_bytes: AtomicUsize,
}

impl LockTableQuota {
    /// Creates a quota with nothing used.
    #[must_use]
    pub fn new(limits: LockTableLimits) -> Self {
        LockTableQuota {
            shared: Arc::new(Quota {
                used: AtomicUsize::new(0),
                region_bytes: AtomicUsize::new(limits.region_bytes),
                store_bytes: AtomicUsize::new(limits.store_bytes),
            }),
        }
    }

    /// Changes the limits. Existing locks stay.
    pub fn set_limits(&self, limits: LockTableLimits) {
        let quota = &self.shared;
        quota
            .region_bytes
            .store(limits.region_bytes, Ordering::Relaxed);
        quota
            .store_bytes
            .store(limits.store_bytes, Ordering::Relaxed);
    }

    /// Returns the bytes used by all regions.
    #[must_use]
    pub fn used(&self) -> usize {
        self.shared.used.load(Ordering::Relaxed)
    }

    fn region_bytes(&self) -> usize {
        self.shared.region_bytes.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> bool {
        let quota = &self.shared;
        let before = quota.used.fetch_add(bytes, Ordering::Relaxed);
        let fits = before.saturating_add(bytes) <= quota.store_bytes.load(Ordering::Relaxed);
        if !fits {
            self.give_back(bytes);
        }
        fits
    }

    fn give_back(&self, bytes: usize) {
        self.shared.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The lock table of one region. Clones share it.
#[derive(Clone, Debug)]
pub struct RegionLocks {
    table: Arc<RwLock<LockTable>>,
}

impl RegionLocks {
    /// Creates the empty table of a region that this store leads.
    #[must_use]
    pub fn new(stamp: RegionStamp, quota: LockTableQuota) -> Self {
        RegionLocks::from_table(LockTable::new(stamp, quota))
    }

    fn from_table(table: LockTable) -> Self {
        RegionLocks {
            table: Arc::new(RwLock::new(table)),
        }
    }

    /// Returns the view of the table for a snapshot taken at `stamp`.
    #[must_use]
    pub fn at(&self, stamp: RegionStamp) -> SnapshotLocks {
        SnapshotLocks {
            locks: self.clone(),
            stamp,
        }
    }

    /// Returns whether the table accepts locks.
    #[must_use]
    pub fn status(&self) -> LockTableStatus {
        self.table.read().status()
    }

    /// Returns the number of locks, including those with a removal in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.read().len()
    }

    /// Returns whether the table is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Marks the locks that a submitted write removes or replaces. The caller completes or reverts
    /// this through the returned value.
    #[must_use]
    pub fn write_begins(&self, modifies: &[Modify]) -> Option<LocksInWrite> {
        let touches = |modify: &&Modify| modify.cf() == Cf::Lock;
        if self.is_empty() || !modifies.iter().any(|modify| touches(&modify)) {
            return None;
        }
        let mut table = self.table.write();
        let mut in_write = LocksInWrite {
            locks: self.at(table.stamp()),
            keys: Vec::new(),
            ranges: Vec::new(),
        };
        for modify in modifies.iter().filter(touches) {
            match modify {
                Modify::Put(_, key, _) | Modify::Delete(_, key) if table.mark(key, true) => {
                    in_write.keys.push(key.clone());
                }
                Modify::DeleteRange(_, start, end) => {
                    in_write.ranges.push((start.clone(), end.clone()));
                }
                Modify::Put(..) | Modify::Delete(..) => {}
            }
        }
        Some(in_write)
    }

    /// Removes the locks of `keys` without a write, either all or none. Returns `false` if they
    /// must be removed by a write. The caller holds the latches of the keys, and has checked that
    /// the lock column family has none of them.
    #[must_use]
    pub fn unlock(&self, keys: &[&Key]) -> bool {
        let mut table = self.table.write();
        // Locks that were returned for a transfer or merge will be written.
        let is_all =
            table.status() == LockTableStatus::Normal && keys.iter().all(|key| table.contains(key));
        if is_all {
            keys.iter().for_each(|key| table.remove(key));
        }
        is_all
    }

    /// Performs `modifies` in memory if they only remove locks that were never written. Returns
    /// `false` if a write is needed. The caller holds the latches of the keys.
    #[must_use]
    pub fn unlock_unwritten(&self, engine: &impl KvEngine, modifies: &[Modify]) -> bool {
        if modifies.is_empty() || self.is_empty() {
            return false;
        }
        let opts = ReadOptions {
            only_cached: true,
            ..ReadOptions::default()
        };
        // If the check would need a file read, assume that the lock is written.
        let unwritten = |key: &Key| {
            let stored = keys::data_key(key.as_encoded());
            matches!(engine.get_with(Cf::Lock, &stored, &opts, |_| ()), Ok(None))
        };
        let unlocked = modifies.iter().map(|modify| match modify {
            Modify::Delete(Cf::Lock, key) if unwritten(key) => Some(key),
            _ => None,
        });
        let keys: Option<Vec<&Key>> = unlocked.collect();
        keys.is_some_and(|keys| self.unlock(&keys))
    }

    /// Stops new locks and returns those that must be written before the leadership is transferred.
    #[must_use]
    pub fn begin_transfer(&self) -> Vec<(Key, Lock)> {
        fail::fail_point!("kv_locks_left_at_transfer", |_| Vec::new());
        let mut table = self.table.write();
        table.is_transferring = true;
        table.collect(|_, deleted| !deleted)
    }

    /// Accepts locks again after a failed transfer, unless a merge or flashback is in progress.
    pub fn end_transfer(&self) {
        self.table.write().is_transferring = false;
    }

    /// Stops new locks and returns those that must be written before the region is merged.
    #[must_use]
    pub fn begin_merge(&self) -> Vec<(Key, Lock)> {
        let mut table = self.table.write();
        table.set_status(LockTableStatus::MergingRegion);
        table.collect(|_, _| true)
    }

    /// Accepts locks again after a failed merge, unless a transfer is in progress.
    pub fn end_merge(&self) {
        let mut table = self.table.write();
        if table.status() == LockTableStatus::MergingRegion {
            table.set_status(LockTableStatus::Normal);
        }
    }

    /// Stops new locks for a flashback. Existing locks stay: the flashback finds them like
    /// persisted locks and rolls them back.
    pub fn begin_flashback(&self) {
        self.table
            .write()
            .set_status(LockTableStatus::IsInFlashback);
    }

    /// Accepts locks again, after a transfer, merge or flashback has ended with the peer still
    /// leader.
    pub fn thaw(&self) {
        let mut table = self.table.write();
        table.is_transferring = false;
        if table.status() != LockTableStatus::NotLeader {
            table.set_status(LockTableStatus::Normal);
        }
    }

    /// Clears the table when the peer steps down. Locks that were not proposed are lost.
    pub fn step_down(&self, stamp: RegionStamp) {
        self.reset(stamp, LockTableStatus::NotLeader);
    }

    /// Resets the table to empty when the peer becomes leader.
    pub fn lead(&self, stamp: RegionStamp) {
        self.reset(stamp, LockTableStatus::Normal);
    }

    /// Makes the peer the leader of a region created by a split on this store, keeping the locks
    /// from [`RegionLocks::split`].
    pub fn inherit(&self, stamp: RegionStamp) {
        let mut table = self.table.write();
        table.set_stamp(stamp);
        table.set_status(LockTableStatus::Normal);
        table.is_transferring = false;
    }

    fn reset(&self, stamp: RegionStamp, status: LockTableStatus) {
        let mut table = self.table.write();
        table.clear();
        table.set_stamp(stamp);
        table.set_status(status);
        table.is_transferring = false;
    }

    /// Splits the table at the ascending `starts`, the start keys of the new regions. This table
    /// keeps the part before the first. All parts get `version`. Returns the tables of the new
    /// regions.
    #[must_use]
    pub fn split(&self, version: u64, starts: &[Key]) -> Vec<RegionLocks> {
        let mut table = self.table.write();
        let parts = table.split(version, starts);
        let parts: Vec<_> = parts.into_iter().map(RegionLocks::from_table).collect();
        fail::fail_point!("kv_locks_left_at_split", |_| {
            parts.iter().for_each(|part| part.lead(table.stamp()));
            parts.clone()
        });
        parts
    }
}

/// The lock table of a region, as seen by one snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotLocks {
    locks: RegionLocks,
    stamp: RegionStamp,
}

impl SnapshotLocks {
    /// Returns the lock on an encoded user key, or a region error if the region has changed since
    /// the snapshot.
    pub fn get(&self, key: &Key) -> Result<Option<Lock>> {
        let table = self.locks.table.read();
        self.check(&table)?;
        Ok(table.get(key))
    }

    /// Returns the first `limit` locks in `[start, end)` that pass `filter`, in key order. A `None`
    /// bound is unbounded.
    pub fn scan(
        &self,
        start: Option<&Key>,
        end: Option<&Key>,
        filter: impl Fn(&Key, &Lock) -> bool,
        limit: usize,
    ) -> Result<Vec<(Key, Lock)>> {
        let table = self.locks.table.read();
        self.check(&table)?;
        Ok(table.scan(start, end, filter, limit))
    }

    /// Inserts locks or replaces those of the same transactions, either all or none. Returns
    /// `false` if they must be written instead. The caller holds the latches of the keys.
    #[must_use]
    pub fn insert(&self, locks: &[(Key, PessimisticLock)]) -> bool {
        self.writable().is_some_and(|mut table| {
            table.status() == LockTableStatus::Normal && table.insert(locks)
        })
    }

    /// The table, unless the region has changed since the snapshot.
    fn writable(&self) -> Option<RwLockWriteGuard<'_, LockTable>> {
        let table = self.locks.table.write();
        self.check(&table).is_ok().then_some(table)
    }

    fn check(&self, table: &LockTable) -> Result<()> {
        let now = table.stamp();
        if table.status() == LockTableStatus::NotLeader || now.term != self.stamp.term {
            return Err(Error::from(region_error::stale_command()));
        }
        if now.version != self.stamp.version {
            return Err(Error::from(region_error::epoch_not_match(None, Vec::new())));
        }
        Ok(())
    }
}

/// The in-memory locks that an in-flight write removes or replaces.
#[derive(Debug)]
#[must_use = "the locks stay marked until the write completes"]
pub struct LocksInWrite {
    locks: SnapshotLocks,
    keys: Vec<Key>,
    ranges: Vec<(Key, Key)>,
}

impl LocksInWrite {
    /// Removes the locks after the write is applied. The lock column family is now authoritative
    /// for these keys.
    pub fn applied(self) {
        let Some(mut table) = self.locks.writable() else {
            return;
        };
        for key in &self.keys {
            table.remove(key);
        }
        for (start, end) in &self.ranges {
            table.remove_range(start, end);
        }
    }

    /// Unmarks the locks after the write has failed.
    pub fn failed(self) {
        let Some(mut table) = self.locks.writable() else {
            return;
        };
        for key in &self.keys {
            table.mark(key, false);
        }
    }
}
