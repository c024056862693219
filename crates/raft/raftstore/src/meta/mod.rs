//! The state that the shards of one store share. Each shard runs its regions on its own thread.
//!
//! Regions affect each other only through their key ranges and their ids:
//!
//! 1. A snapshot is accepted only if its range can be claimed in the range index.
//! 2. A split reserves the id of each new region before it writes that region's state, and moves
//!    the range from the parent's claim to the new region's in one step. Until the new region's
//!    shard has loaded the peer, it accepts no snapshot for that id and destroys no peer with it.
//! 3. The removal of a peer reserves the id too. A split treats such a region like one that has a
//!    tombstone, and the range stays claimed until the data is deleted.
//! 4. A merge moves the range from the source's claim to the target's in one step (`merges`).
//!
//! No lock here is held during IO, except for the rare writes of the vote guard marker.

mod backlog;
mod corrupt_files;
mod disks;
mod free_space;
mod hooks;
mod merges;
mod ranges;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine_traits::CorruptFile;
use fail::fail_point;
use kv::space::Deleted;
use kvproto_messages::metapb::{Region, Store};
use kvproto_messages::pdpb::StoreStats;
use liveness::{Liveness, Stalls, SupportChanges};
use parking_lot::Mutex;
use runtime::Instant;
use txn_types::KeyRange;

use crate::peer::mix;
use crate::protocol::SharedProtocol;
use crate::staged::StagedSsts;
use backlog::Backlog;
pub(crate) use backlog::{BacklogCharge, BacklogSize};
use disks::Disks;
use free_space::FreeSpace;
pub use free_space::SpaceMeasurement;
pub(crate) use free_space::{COPIES_IN_ENGINE, COPIES_ON_DISK};
pub use hooks::{ClockJumpHook, MergeHook, ReadLockChecker, StoreHooks, TermRenewalHook};
use ranges::RangeIndex;
pub(crate) use ranges::{covers, range_of};
pub use stalls::{StalePeerCheck, StallReport};

/// Groups of store ids, the best first.
type StoreOrder = Arc<[BTreeSet<u64>]>;

/// Returns the shard that runs a region, on a store with `shards` of them.
#[must_use]
pub fn shard_of(region_id: u64, shards: usize) -> usize {
    // Region ids alternate with peer ids, so their remainders are not uniform.
    (mix(region_id) % shards as u64) as usize
}

/// The state that the shards of one store share: the range index, the cluster version, and the
/// statistics for PD.
pub struct StoreMeta {
    store_id: u64,
    pub(crate) hooks: StoreHooks,
    regions: Mutex<Regions>,
    corrupt_files: Mutex<Vec<CorruptFile>>,
    shards: Vec<Mutex<Shard>>,
    protocol: SharedProtocol,
    disks: Disks,
    free_space: FreeSpace,
    backlog: Backlog,
    leader_preferences: Mutex<BTreeMap<Vec<u8>, StoreOrder>>,
    pub(crate) liveness: OnceLock<Arc<Liveness>>,
    /// Serializes the updates of the heartbeat targets and the distribution of support changes.
    liveness_updates: Mutex<()>,
    pub(crate) guard_marker: Mutex<GuardMarker>,
    /// Empty unless [`Config::adapts_election_timeout`](crate::Config::adapts_election_timeout).
    event_loop_stalls: Mutex<Stalls>,
}

#[derive(Default)]
struct Regions {
    ranges: RangeIndex,
    /// The regions that a split creates and whose peers are not loaded yet, with their parents.
    splitting: BTreeMap<u64, u64>,
    /// The regions whose peers are being destroyed.
    removing: BTreeSet<u64>,
    quarantined: BTreeSet<u64>,
    /// The frozen sources of merges.
    merge_sources: BTreeMap<u64, merges::Source>,
    stale_peer_checks: BTreeMap<u64, StalePeerCheck>,
}

#[derive(Default)]
struct Shard {
    /// The support changes that the shard has not handled yet.
    support_changes: SupportChanges,
    /// The stores that have peers of the shard's regions.
    stores: BTreeSet<u64>,
    windows: BTreeMap<u64, Arc<SendWindow>>,
    /// The numbers of outgoing and of incoming snapshots.
    snapshots: (usize, usize),
    stalls: StallReport,
}

/// The unacknowledged bytes that the leaders of one shard have sent to one store.
#[derive(Default)]
pub(crate) struct SendWindow {
    /// Entries that were sent when they were proposed.
    pub(crate) new: AtomicU64,
    /// Entries for followers that catch up, including those that are still being read.
    pub(crate) catch_up: AtomicU64,
}

/// The state of [`keys::SHORT_VOTE_GUARD_KEY`].
#[derive(Default)]
pub(crate) struct GuardMarker {
    pub(crate) is_persisted: bool,
    /// Until when a local peer may still have a time-based vote guard.
    pub(crate) timed_guard_until: Option<Instant>,
}

impl StoreMeta {
    pub(crate) fn new(store_id: u64, shards: usize, hooks: StoreHooks) -> Self {
        assert!(shards > 0, "a store has at least one shard");
        StoreMeta {
            store_id,
            hooks,
            regions: Mutex::default(),
            corrupt_files: Mutex::default(),
            shards: (0..shards).map(|_| Mutex::default()).collect(),
            protocol: SharedProtocol::default(),
            disks: Disks::default(),
            free_space: FreeSpace::default(),
            backlog: Backlog::default(),
            leader_preferences: Mutex::default(),
            liveness: OnceLock::new(),
            liveness_updates: Mutex::default(),
            guard_marker: Mutex::default(),
            event_loop_stalls: Mutex::default(),
        }
    }

    /// Records that an event loop or its log writes have been held up for `length` until `now`.
    pub fn record_event_loop_stall(&self, length: Duration, now: Instant) {
        self.event_loop_stalls.lock().record(length, now);
    }

    /// Returns by how much such stalls extend the election timeout. Zero for a healthy store.
    pub fn election_timeout_extension(&self, now: Instant) -> Duration {
        self.event_loop_stalls.lock().patience(now)
    }

    /// Records PD's cluster version, which may rule out a TiKV store.
    pub fn set_cluster_version(&self, version: &str) {
        self.protocol.set_cluster_version(version);
    }

    /// Returns whether the cluster version cannot rule out a TiKV store, so that the caller should
    /// pass the list of stores to [`set_stores`](Self::set_stores).
    pub fn needs_stores(&self) -> bool {
        !self.protocol.is_in_cluster_version()
    }

    /// Records all stores that are not tombstones, which may rule out a TiKV store.
    pub fn set_stores(&self, stores: &[Store]) {
        self.protocol.set_stores(stores);
    }

    /// Returns `true` until PD's responses have shown that no store of the cluster is TiKV's.
    pub fn may_have_tikv_store(&self) -> bool {
        !self.protocol.is_proven()
    }

    /// Sets the order in which the stores campaign after a failure: for the range from each key on,
    /// groups of store ids. The best group is first, and unlisted stores are last.
    pub fn set_leader_preferences(&self, ranges: BTreeMap<Vec<u8>, Arc<[BTreeSet<u64>]>>) {
        *self.leader_preferences.lock() = ranges;
    }

    pub(crate) fn leader_preference(&self, region: &Region) -> StoreOrder {
        let ranges = self.leader_preferences.lock();
        let up_to_start = (Bound::Unbounded, Bound::Included(region.get_start_key()));
        let found = ranges.range::<[u8], _>(up_to_start).next_back();
        found.map(|(_, it)| it.clone()).unwrap_or_default()
    }

    /// Returns the store's staged SSTs, if ingest is enabled.
    pub fn staged_ssts(&self) -> Option<&Arc<StagedSsts>> {
        self.hooks.staged_ssts.as_ref()
    }

    /// Queues ranges for compaction. The caller must have written their deletions to the engine.
    pub(crate) fn reclaim_deleted(&self, ranges: Vec<Deleted>) {
        let Some(queue) = &self.hooks.destroy_queue else {
            return;
        };

        for range in ranges {
            queue.deleted(range);
        }
    }

    /// Adds the quarantined replicas and the snapshot counts to a store heartbeat.
    pub fn fill_store_stats(&self, stats: &mut StoreStats) {
        // PD adds no replicas to a busy store. They would wait for the file's deletion, and use up
        // the operators that have to remove the old replicas first.
        stats.set_is_busy(!self.corrupt_files.lock().is_empty());

        let quarantined = self.regions.lock().quarantined.clone();
        stats.set_damaged_regions_id(quarantined.into_iter().collect());
        let counts = self.shards.iter().map(|shard| shard.lock().snapshots);
        let (sending, receiving) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        stats.set_sending_snap_count(u32::try_from(sending).unwrap_or(u32::MAX));
        stats.set_receiving_snap_count(u32::try_from(receiving).unwrap_or(u32::MAX));
    }

    pub(crate) fn shard_of(&self, region_id: u64) -> usize {
        shard_of(region_id, self.shards.len())
    }

    /// Returns one shard's share of a limit of the store, which is at least 1.
    pub(crate) fn share_of(&self, limit: u64) -> u64 {
        (limit / self.shards.len() as u64).max(1)
    }

    pub(crate) fn window(&self, shard: usize, store_id: u64) -> Arc<SendWindow> {
        let mut shard = self.shards[shard].lock();
        shard.windows.entry(store_id).or_default().clone()
    }

    pub(crate) fn set_snapshot_counts(&self, shard: usize, counts: (usize, usize)) {
        self.shards[shard].lock().snapshots = counts;
    }

    /// Returns the support changes that a shard has not seen yet.
    pub(crate) fn take_support_changes(&self, shard: usize, liveness: &Liveness) -> SupportChanges {
        let _serialized = self.liveness_updates.lock();
        let new = liveness.take_changes();
        for shard in &self.shards {
            let changes = &mut shard.lock().support_changes;
            changes.given_up.extend(&new.given_up);
            changes.changed.extend(&new.changed);
        }
        std::mem::take(&mut self.shards[shard].lock().support_changes)
    }

    /// Records the stores that share regions with a shard, and requests support from those of all
    /// shards.
    pub(crate) fn request_support(&self, shard: usize, stores: BTreeSet<u64>, liveness: &Liveness) {
        let _serialized = self.liveness_updates.lock();
        self.shards[shard].lock().stores = stores;
        let all = self.shards.iter().flat_map(|it| it.lock().stores.clone());
        let others: BTreeSet<u64> = all.filter(|id| *id != self.store_id).collect();
        liveness.request_support_from(&Vec::from_iter(others));
    }

    /// Sets the claim of a region to ranges that no other region can claim.
    pub(crate) fn set_claim(&self, region_id: u64, ranges: impl IntoIterator<Item = KeyRange>) {
        let mut regions = self.regions.lock();
        // The claim of a new region belongs to the split, not to an uninitialized peer.
        if !regions.splitting.contains_key(&region_id) {
            regions.ranges.set(region_id, ranges);
        }
    }

    pub(crate) fn claim_of(&self, region_id: u64) -> Vec<KeyRange> {
        self.regions.lock().ranges.get(region_id)
    }

    /// Extends the claim of a region by the range of a snapshot. Returns `false` on a conflict.
    pub(crate) fn try_claim(&self, region_id: u64, range: KeyRange) -> bool {
        let mut regions = self.regions.lock();

        let is_free = !regions.conflicts(region_id, &range);
        if is_free {
            regions.ranges.add(region_id, range);
        }
        is_free
    }

    /// Returns whether the region's id is reserved, or another region has claimed part of `range`.
    pub(crate) fn conflicts(&self, region_id: u64, range: &KeyRange) -> bool {
        self.regions.lock().conflicts(region_id, range)
    }

    /// Reserves the id of a region that `parent` is about to create. Returns `false` if a peer of
    /// that region is being destroyed.
    pub(crate) fn reserve_for_split(&self, region_id: u64, parent: u64) -> bool {
        let mut regions = self.regions.lock();
        let is_free = !regions.removing.contains(&region_id);
        if is_free {
            regions.splitting.insert(region_id, parent);
        }
        is_free
    }

    /// Divides the claim of `parent`, given with its new range, among itself and `created`.
    pub(crate) fn split(&self, parent: &Region, created: &[Region]) {
        let mut regions = self.regions.lock();
        for region in created.iter().chain([parent]) {
            let range = range_of(region);
            regions.ranges.set(region.get_id(), Some(range));
        }
    }

    /// Reserves the ids of the regions that a recovery creates, like those of a split. Without a
    /// `source` it also claims their ranges. Returns `false` on a conflict.
    pub(crate) fn begin_rebuild(&self, source: Option<u64>, new: Vec<(u64, KeyRange)>) -> bool {
        let mut regions = self.regions.lock();
        let ids: BTreeSet<u64> = new.iter().map(|(id, _)| *id).collect();
        let conflicts = |(id, range): &(u64, KeyRange)| {
            regions.is_reserved(*id) || regions.overlaps(source.unwrap_or(*id), range)
        };
        if ids.len() < new.len() || new.iter().any(conflicts) {
            return false;
        }
        for (id, range) in new {
            regions.splitting.insert(id, source.unwrap_or_default());
            if source.is_none() {
                regions.ranges.set(id, Some(range));
            }
        }
        true
    }

    /// Moves the claim of `source` to the regions that have taken over its data.
    pub(crate) fn finish_rebuild(&self, source: Option<u64>, created: &[Region]) {
        let mut regions = self.regions.lock();
        if let Some(source) = source {
            regions.ranges.set(source, None);
        }
        for region in created {
            let range = range_of(region);
            regions.ranges.set(region.get_id(), Some(range));
        }
    }

    pub(crate) fn cancel_rebuild(&self, new: &[Region]) {
        let mut regions = self.regions.lock();
        for id in new.iter().map(Region::get_id) {
            regions.splitting.remove(&id);
            regions.ranges.set(id, None);
        }
    }

    /// Returns whether any peer is being created or destroyed.
    pub(crate) fn has_reservations(&self) -> bool {
        let regions = self.regions.lock();
        !regions.splitting.is_empty() || !regions.removing.is_empty()
    }

    /// Returns whether a peer of the region is being created by a split, or being destroyed.
    pub(crate) fn is_reserved(&self, region_id: u64) -> bool {
        self.regions.lock().is_reserved(region_id)
    }

    pub(crate) fn is_splitting(&self, region_id: u64) -> bool {
        self.regions.lock().splitting.contains_key(&region_id)
    }

    /// Ends the reservation of a split.
    pub(crate) fn end_split(&self, region_id: u64) {
        self.regions.lock().splitting.remove(&region_id);
    }

    /// Ends the reservations of the splits of `parent` that were rolled back.
    pub(crate) fn cancel_splits(&self, parent: u64) {
        let regions = &mut *self.regions.lock();
        let ranges = &regions.ranges;
        let is_kept = |id: &u64, of: &mut u64| *of != parent || !ranges.get(*id).is_empty();
        regions.splitting.retain(is_kept);
    }

    /// Reserves the id of a region whose peer is about to be destroyed. Returns `false` if a split
    /// is creating the region.
    pub(crate) fn begin_removal(&self, region_id: u64) -> bool {
        let mut regions = self.regions.lock();
        if regions.splitting.contains_key(&region_id) {
            return false;
        }
        regions.removing.insert(region_id);
        regions.quarantined.remove(&region_id);
        true
    }

    /// Releases the id and the range of a destroyed peer.
    pub(crate) fn end_removal(&self, region_id: u64) {
        let mut regions = self.regions.lock();
        regions.removing.remove(&region_id);
        regions.ranges.set(region_id, None);
    }

    pub(crate) fn add_quarantined(&self, region_id: u64) {
        self.regions.lock().quarantined.insert(region_id);
    }

    pub(crate) fn check_invariants(&self) {
        let regions = self.regions.lock();
        regions.ranges.check_invariants();
        let mut splitting = regions.splitting.keys();
        let both = splitting.find(|id| regions.removing.contains(id));
        assert_eq!(both, None, "a region is both created and removed");
    }
}

impl Regions {
    fn conflicts(&self, region_id: u64, range: &KeyRange) -> bool {
        self.is_reserved(region_id) || self.overlaps(region_id, range)
    }

    fn is_reserved(&self, region_id: u64) -> bool {
        self.splitting.contains_key(&region_id) || self.removing.contains(&region_id)
    }

    fn overlaps(&self, region_id: u64, range: &KeyRange) -> bool {
        fail_point!("raftstore_overlap_unchecked", |_| false);
        self.ranges.overlapping(region_id, range).is_some()
    }
}
