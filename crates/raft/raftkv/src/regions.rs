//! Views of the store's regions, published by the event loop for other threads.
//!
//! A view is replaced, never modified, and the old view is marked as outdated first. If a reader
//! takes an engine snapshot and afterwards finds that the view is current and the lease is valid,
//! the snapshot shows the region in the state of that view.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};

use crossbeam::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use kv::Modify;
use kv::RegionBounds;
use kv::in_memory_locks::{
    LockTableLimits, LockTableQuota, RegionLocks, RegionStamp, SnapshotLocks,
};
use kv::region_check::PeerState;
use kvproto::kvrpcpb;
use kvproto::metapb::{self, Region};
use parking_lot::Mutex;
use raft_log_engine::RaftLog;
use raftstore::{Peer, SharedAppliedIndex, SharedLease};
use txn_types::{Key, TimeStamp};

use crate::metrics::{LEADERS, REPLICAS};
use crate::observation::{Listeners, Unobservable};
use crate::resolved_ts::{LockTrackers, SafeTsTable};
use crate::size_estimate::SizeEstimate;
use crate::split_check::SizeDiff;
use crate::traffic::{Meter, Traffic};

/// The published state of one peer: its region, role, term, lease and in-memory locks.
pub(crate) struct RegionView {
    pub(crate) bounds: Arc<RegionBounds>,
    pub(crate) locks: RegionLocks,
    pub(crate) lease: SharedLease,
    pub(crate) applied: SharedAppliedIndex,
    /// Copies from `bounds`, for passes over all regions.
    pub(crate) region_id: u64,
    version: u64,
    /// Whether the region is neither in flashback nor the source of a prepared merge.
    is_serving: bool,
    /// See [`Peer::merged_version`].
    merged_version: u64,
    store_id: u64,
    me: metapb::Peer,
    pub(crate) leads: bool,
    term: u64,
    /// Bytes written since the last split check.
    pub(crate) size_diff: SizeDiff,
    pub(crate) size_estimate: SizeEstimate,
    pub(crate) meter: Arc<Meter>,
    outdated: AtomicBool,
    /// Whether a lease renewal has been requested.
    renewal_requested: AtomicBool,
    /// See [`kv::Snapshot::max_ts_synced`].
    max_ts_synced: Arc<AtomicBool>,
}

impl RegionView {
    pub(crate) fn region(&self) -> &Region {
        self.bounds.region()
    }

    /// Counts a proposed write of `bytes` for the split check, the size estimate and the traffic.
    pub(crate) fn record_write(&self, modifies: &[Modify], bytes: usize) {
        self.size_diff.add(bytes);
        self.meter.record_write(modifies.len(), bytes);
        match modifies
            .iter()
            .any(|it| matches!(it, Modify::DeleteRange(..)))
        {
            true => self.size_estimate.invalidate(),
            false => self.size_estimate.record_write(bytes),
        }
    }

    /// Returns whether a lease read with this context may use this view.
    pub(crate) fn serves(&self, ctx: &kvrpcpb::Context) -> bool {
        self.is_serving() && self.matches_context(ctx)
    }

    /// Returns whether the region accepts ordinary reads.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving
    }

    fn state(&self) -> PeerState<'_> {
        PeerState {
            region: self.region(),
            store_id: self.store_id,
            peer_id: self.me.get_id(),
            leader: self.leads.then_some(&self.me),
            term: self.term,
        }
    }

    /// Checks `ctx` against this peer, whether or not it is the leader.
    pub(crate) fn check_replica(&self, ctx: &kvrpcpb::Context) -> kv::Result<()> {
        self.state().check_peer(ctx)?;
        match self.region().get_peers().is_empty() {
            true => Err(kv::region_error::region_not_found(ctx.get_region_id()).into()),
            false => self.state().check_state(ctx),
        }
    }

    /// Returns whether this peer is the leader and `ctx` matches its store, id, term and region
    /// epoch.
    pub(crate) fn matches_context(&self, ctx: &kvrpcpb::Context) -> bool {
        self.state().check_context(ctx).is_ok()
    }

    /// Returns a request context that matches this view.
    pub(crate) fn context(&self) -> kvrpcpb::Context {
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(self.region().get_id());
        ctx.set_region_epoch(self.region().get_region_epoch().clone());
        ctx.set_peer(self.me.clone());
        ctx
    }

    pub(crate) fn is_current(&self) -> bool {
        !self.outdated.load(Ordering::SeqCst)
    }

    pub(crate) fn stamp(&self) -> RegionStamp {
        RegionStamp {
            term: self.term,
            version: self.version,
        }
    }

    pub(crate) fn term(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.term)
    }

    pub(crate) fn max_ts_synced(&self) -> bool {
        self.max_ts_synced.load(Ordering::SeqCst)
    }

    /// Returns `true` only for the first caller since the last renewal.
    pub(crate) fn request_renewal(&self) -> bool {
        !self.renewal_requested.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn renewed(&self) {
        self.renewal_requested.store(false, Ordering::Relaxed);
    }
}

/// Updates the region and leader gauges.
fn count(before: Option<&RegionView>, now: Option<&RegionView>) {
    let regions = |view: Option<&RegionView>| i64::from(view.is_some());
    let leaders = |view: Option<&RegionView>| i64::from(view.is_some_and(|view| view.leads));
    REPLICAS.add(regions(now) - regions(before));
    LEADERS.add(leaders(now) - leaders(before));
}

pub(crate) fn stamp(region: &Region, term: u64) -> RegionStamp {
    RegionStamp {
        term,
        version: region.get_region_epoch().get_version(),
    }
}

type ViewsById = HashMap<u64, Arc<RegionView>>;

/// All regions of a store.
pub(crate) struct Regions {
    store_id: u64,
    /// Every request reads it, each thread under a lock of its own.
    views: ShardedLock<ViewsById>,
    /// Counts the changes of `views`, after each is made.
    changes: AtomicU64,
    /// The last result of [`Regions::listed`], and the count of changes before it.
    listed: Mutex<(u64, Arc<[Arc<RegionView>]>)>,
    quota: LockTableQuota,
    /// In-memory locks of regions that have just been split, by region id.
    inherited: Mutex<HashMap<u64, RegionLocks>>,
    /// The `start_ts` of the newest flashback that any region has finished.
    finished_flashback: AtomicU64,
    /// Whether the store is about to stop and accepts no more leader transfers.
    is_draining: AtomicBool,
    pub(crate) safe_ts: SafeTsTable,
    pub(crate) lock_trackers: LockTrackers,
    pub(crate) listeners: Listeners,
    pub(crate) traffic: Traffic,
}

impl Regions {
    pub(crate) fn new(store_id: u64) -> Self {
        Regions {
            store_id,
            views: ShardedLock::default(),
            changes: AtomicU64::new(0),
            listed: Mutex::default(),
            quota: LockTableQuota::new(LockTableLimits::default()),
            inherited: Mutex::default(),
            finished_flashback: AtomicU64::new(0),
            is_draining: AtomicBool::new(false),
            safe_ts: SafeTsTable::default(),
            lock_trackers: LockTrackers::default(),
            listeners: Listeners::default(),
            traffic: Traffic::default(),
        }
    }

    pub(crate) fn store_id(&self) -> u64 {
        self.store_id
    }

    fn views(&self) -> ShardedLockReadGuard<'_, ViewsById> {
        self.views.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn views_mut(&self) -> ShardedLockWriteGuard<'_, ViewsById> {
        self.views.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, region_id: u64) -> Option<Arc<RegionView>> {
        self.views().get(&region_id).cloned()
    }

    /// Publishes the current state of a peer.
    pub(crate) fn publish<L: RaftLog>(&self, peer: &Peer<L>) {
        let region = peer.region();
        let (region_id, term, leads) = (region.get_id(), peer.term(), peer.is_leader());
        let before = self.get(region_id);
        let now = stamp(region, term);
        // A region created by a split keeps its inherited locks unless another peer becomes its
        // leader.
        let mut inherited = self.inherited.lock();
        let was_split = inherited.contains_key(&region_id);
        let locks = match leads || peer.leader().is_some() {
            true => inherited.remove(&region_id),
            false => None,
        };
        drop(inherited);
        let keeps_locks = locks.is_some();
        let locks = match (locks, &before) {
            (Some(locks), _) => locks,
            // After a split, the region's previous locks may belong to another region.
            (None, Some(before)) if !was_split => before.locks.clone(),
            (None, _) => RegionLocks::new(now, self.quota.clone()),
        };
        let led = before
            .as_ref()
            .is_some_and(|it| it.leads && it.term == term);
        // With a single peer, the region cannot have had a leader on another store.
        let single_peer = region.get_peers().len() == 1;
        // The source of a merge may have been led by another store.
        let has_merged = |before: &RegionView| before.merged_version != peer.merged_version();
        let max_ts_synced = match &before {
            Some(before) if led && !has_merged(before) => before.max_ts_synced.clone(),
            _ => Arc::new(AtomicBool::new(single_peer)),
        };
        let size_diff = match &before {
            Some(before) if before.stamp().version == now.version => before.size_diff.clone(),
            _ => SizeDiff::unknown(),
        };
        let meter = match &before {
            Some(it) if (it.stamp().version, it.leads) == (now.version, leads) => it.meter.clone(),
            _ => self.traffic.new_meter(region_id),
        };
        if let Some(before) = &before {
            before.outdated.store(true, Ordering::SeqCst);
        }
        match (leads, led) {
            (true, _) if keeps_locks => locks.inherit(now),
            (true, true) if before.as_ref().is_some_and(|it| it.stamp() != now) => {
                // A merge has changed the version, which rejects the removals in flight.
                drop(locks.split(now.version, &[]));
                locks.inherit(now);
            }
            (true, true) => {}
            (true, false) => locks.lead(now),
            (false, _) => locks.step_down(now),
        }
        let view = RegionView {
            bounds: Arc::new(
                RegionBounds::new(region.clone())
                    .replicated()
                    .with_read_meter(Some(meter.clone())),
            ),
            meter,
            locks,
            lease: peer.lease(),
            applied: peer.shared_applied_index(),
            region_id,
            version: now.version,
            is_serving: !region.get_is_in_flashback() && !peer.is_merging(),
            merged_version: peer.merged_version(),
            store_id: self.store_id,
            me: peer.me().clone(),
            leads,
            term,
            size_diff,
            size_estimate: SizeEstimate::default(),
            outdated: AtomicBool::new(false),
            renewal_requested: AtomicBool::new(false),
            max_ts_synced,
        };
        let view = Arc::new(view);
        let replaced = self.views_mut().insert(region_id, view.clone());
        self.changes.fetch_add(1, Ordering::SeqCst);
        count(replaced.as_deref(), Some(&view));
        self.listeners.view_replaced(&view, peer.leader());
    }

    /// Distributes the in-memory locks of a split region over `parts`, which cover its range in key
    /// order.
    pub(crate) fn split(&self, region_id: u64, parts: &[Region]) {
        let Some(before) = self.get(region_id) else {
            return;
        };
        before.outdated.store(true, Ordering::SeqCst);
        let Some((first, others)) = parts.split_first() else {
            return;
        };
        let starts: Vec<_> = others
            .iter()
            .map(|part| Key::from_encoded_slice(part.get_start_key()))
            .collect();
        let version = first.get_region_epoch().get_version();
        let mut inherited = self.inherited.lock();
        // The region may already have been split earlier in the same round.
        let locks = inherited.remove(&region_id);
        let locks = locks.unwrap_or_else(|| before.locks.clone());
        let right_parts = locks.split(version, &starts);
        let tables = std::iter::once(locks).chain(right_parts);
        let ids = parts.iter().map(Region::get_id);
        inherited.extend(ids.zip(tables));
    }

    /// Returns an empty lock table, for a region without a published view.
    pub(crate) fn no_locks(&self, stamp: RegionStamp) -> SnapshotLocks {
        RegionLocks::new(stamp, self.quota.clone()).at(stamp)
    }

    /// Removes the view of a region that was destroyed or must not serve requests.
    pub(crate) fn remove(&self, region_id: u64) {
        self.inherited.lock().remove(&region_id);
        let removed = self.views_mut().remove(&region_id);
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.safe_ts.remove(region_id);
        count(removed.as_deref(), None);
        if let Some(view) = removed {
            view.outdated.store(true, Ordering::SeqCst);
            view.locks.step_down(view.stamp());
        }
        self.listeners.end(region_id, &Unobservable::RegionNotFound);
    }

    /// Records that `max_ts` has been synced with PD since the region got `stamp`. Returns `false`
    /// if its epoch version has changed meanwhile, so that the sync must be repeated.
    pub(crate) fn max_ts_synced(&self, region_id: u64, stamp: RegionStamp) -> bool {
        let Some(view) = self.get(region_id).filter(|view| view.term == stamp.term) else {
            return true;
        };
        let is_same = view.stamp() == stamp;
        view.max_ts_synced.fetch_or(is_same, Ordering::SeqCst);
        is_same
    }

    pub(crate) fn start_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    pub(crate) fn finished_flashback(&self) -> TimeStamp {
        self.finished_flashback.load(Ordering::SeqCst).into()
    }

    pub(crate) fn finish_flashback(&self, start_ts: TimeStamp) {
        self.finished_flashback
            .fetch_max(start_ts.into_inner(), Ordering::SeqCst);
    }

    /// Removes all views when the store stops, so that none is used for a read or a write any more.
    pub(crate) fn remove_all(&self) {
        let mut regions: Vec<_> = self.views().keys().copied().collect();
        regions.sort_unstable();
        regions
            .into_iter()
            .for_each(|region_id| self.remove(region_id));
    }

    /// Returns a number that grows whenever a view is replaced or removed.
    pub(crate) fn change_count(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    pub(crate) fn len(&self) -> usize {
        self.views().len()
    }

    pub(crate) fn set_lock_limits(&self, limits: LockTableLimits) {
        self.quota.set_limits(limits);
    }

    /// Returns the regions that this store leads, in ascending order.
    pub(crate) fn led(&self) -> Vec<u64> {
        let views = self.views();
        let led = views.iter().filter(|(_, view)| view.leads);
        let mut led: Vec<u64> = led.map(|(region_id, _)| *region_id).collect();
        drop(views);
        led.sort_unstable();
        led
    }

    /// Returns the regions that this store leads and that have other peers.
    pub(crate) fn led_with_others(&self) -> BTreeSet<u64> {
        let views = self.views();
        let led = views.iter().filter(|(_, view)| view.leads);
        let led = led.filter(|(_, view)| view.region().get_peers().len() > 1);
        led.map(|(region_id, _)| *region_id).collect()
    }

    /// Like [`all`](Self::all), for frequent callers: the list is kept until a region changes.
    pub(crate) fn listed(&self) -> Arc<[Arc<RegionView>]> {
        let (mut listed, changes) = (self.listed.lock(), self.changes.load(Ordering::SeqCst));
        if listed.0 != changes {
            *listed = (changes, self.all().into());
        }
        listed.1.clone()
    }

    /// Returns the views of all regions, ordered by region id.
    pub(crate) fn all(&self) -> Vec<Arc<RegionView>> {
        self.matching(|_| true)
    }

    /// Returns the views that satisfy `is_wanted`, ordered by region id.
    pub(crate) fn matching(&self, is_wanted: impl Fn(&RegionView) -> bool) -> Vec<Arc<RegionView>> {
        let views = self.views();
        let wanted = views.iter().filter(|(_, view)| is_wanted(view));
        let mut wanted: Vec<_> = wanted.map(|(id, view)| (*id, view.clone())).collect();
        drop(views);
        wanted.sort_unstable_by_key(|(region_id, _)| *region_id);
        wanted.into_iter().map(|(_, view)| view).collect()
    }
}
