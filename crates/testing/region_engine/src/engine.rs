//! The `kv::Engine` implementation, and the basic controls for tests.

use std::future::{poll_fn, ready};
use std::mem;
use std::sync::Arc;
use std::task::Poll;

use engine_mem::{MemEngine, MemSnapshot};
use engine_traits::{Cf, PutWatch};
use futures::Stream;
use kv::in_memory_locks::{LockTableLimits, LockTableQuota, RegionLocks};
use kv::region_check::{check_key, check_ranges};
use kv::{
    Engine, LocalRegion, Modify, RegionSnapshot, Result, SnapshotContext, Subscribed, WriteData,
    WriteEvent,
};
use kvproto_core::kvrpcpb::Context;
use kvproto_core::metapb;
use parking_lot::Mutex;
use runtime::Clock;
use txn_types::{Key, KeyRange, TimeStamp};

use crate::Behaviour;
use crate::peer::RegionPeer;
use crate::state::State;
use crate::write::{Events, Request};

/// Ids of regions and peers that splits create start above this.
const FIRST_ID: u64 = 1000;

/// The regions of one store. Clones share the same state.
#[derive(Clone)]
pub struct RegionEngine {
    state: Arc<Mutex<State>>,
}

impl RegionEngine {
    /// Creates an engine over the data in `disk`, with `region` led by this store.
    #[must_use]
    pub fn new(disk: MemEngine, clock: Clock, region: LocalRegion) -> Self {
        let state = State {
            disk,
            clock,
            store_id: region.store_id,
            peers: Default::default(),
            lock_quota: LockTableQuota::new(LockTableLimits::default()),
            last_id: FIRST_ID,
            is_closed: false,
            request_contexts: Vec::new(),
            waiting: Vec::new(),
        };
        let engine = RegionEngine::from_state(state);
        engine.add(region);
        engine
    }

    pub(crate) fn from_state(state: State) -> Self {
        RegionEngine {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Adds a region that this store leads. Overlapping regions share their data.
    pub fn add(&self, region: LocalRegion) {
        self.with(|state| {
            assert_eq!(region.store_id, state.store_id, "a region of another store");
            let peer = RegionPeer::new(region, &state.lock_quota);
            state.peers.insert(peer.region.get_id(), peer);
        });
    }

    /// Changes the behaviour of a region and resumes the requests that no longer have to wait.
    pub fn change(&self, region_id: u64, change: impl FnOnce(&mut Behaviour)) {
        self.with(|state| {
            change(&mut state.peer(region_id).behaviour);
            state.resume(region_id);
        });
    }

    /// Returns the current metadata of a region.
    #[must_use]
    pub fn region(&self, region_id: u64) -> Option<metapb::Region> {
        let state = self.state.lock();
        state.peers.get(&region_id).map(|peer| peer.region.clone())
    }

    /// Returns all regions, ordered by start key.
    #[must_use]
    pub fn regions(&self) -> Vec<metapb::Region> {
        let state = self.state.lock();
        let mut regions: Vec<_> = state
            .peers
            .values()
            .map(|peer| peer.region.clone())
            .collect();
        regions.sort_by(|a, b| a.get_start_key().cmp(b.get_start_key()));
        regions
    }

    /// Returns an up-to-date request context for a region.
    ///
    /// # Panics
    /// If the region does not exist.
    #[must_use]
    pub fn context(&self, region_id: u64) -> Context {
        self.state.lock().peer(region_id).context()
    }

    /// Returns a request context for the region that contains the encoded `key`, if there is one.
    #[must_use]
    pub fn context_at(&self, key: &Key) -> Option<Context> {
        let state = self.state.lock();
        let contains = |peer: &&RegionPeer| check_key(&peer.region, key.as_encoded()).is_ok();
        state.peers.values().find(contains).map(RegionPeer::context)
    }

    /// Returns the request contexts of the snapshots requested since the last call.
    #[must_use]
    pub fn take_request_contexts(&self) -> Vec<Context> {
        mem::take(&mut self.state.lock().request_contexts)
    }

    /// Returns the table of a region's in-memory pessimistic locks.
    #[must_use]
    pub fn memory_locks(&self, region_id: u64) -> RegionLocks {
        self.state.lock().peer(region_id).locks.clone()
    }

    /// Ends the event streams of the writes that a region has committed but not applied, without a
    /// result. The region still applies them.
    pub fn lose_results(&self, region_id: u64) {
        self.with(|state| state.peer(region_id).lose_results());
    }

    /// Rejects all further requests. Writes that are committed but not applied never get a result.
    pub fn close(&self) {
        self.with(|state| {
            state.is_closed = true;
            for peer in state.peers.values_mut() {
                for request in mem::take(&mut peer.stuck) {
                    request.events.finish(Err(kv::Error::Closed));
                }
                peer.lose_results();
            }
        });
    }

    /// Runs `change` on the state, then wakes the waiting snapshot requests.
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(|waker| waker.wake());
        result
    }
}

impl Engine for RegionEngine {
    type Snap = RegionSnapshot<MemSnapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<Self::Snap>> + Send + 'static + use<> {
        let state = self.state.clone();
        state.lock().request_contexts.push(ctx.ctx.clone());

        // `storage` bounds the size of the futures that hold this one.
        let ctx = Box::new(ctx);
        poll_fn(move |cx| {
            let mut state = state.lock();
            if state.lets_wait(&ctx.ctx) {
                state.waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            let check = |region: &metapb::Region| check_ranges(region, &ctx.key_ranges);
            Poll::Ready(state.snapshot(&ctx.ctx, ctx.start_ts, ctx.flashback, check))
        })
    }

    fn memory_snapshot(
        &self,
        ctx: &Context,
        start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<Result<Self::Snap>> {
        let mut state = self.state.lock();
        if state.lets_wait(ctx) || ctx.get_replica_read() || ctx.get_stale_read() {
            return None;
        }
        state.request_contexts.push(ctx.clone());
        let check = |region: &metapb::Region| match key {
            Some(key) => check_key(region, key.as_encoded()),
            None => Ok(()),
        };
        let snapshot = state.snapshot(ctx, start_ts, false, check);
        Some(snapshot.map(RegionSnapshot::of_memory))
    }

    fn check_leader(&self, ctx: &Context) -> Result<()> {
        // A request for an unknown region is rejected later, with its other errors.
        let state = self.state.lock();
        let peer = state.peers.get(&ctx.get_region_id());
        peer.map_or(Ok(()), RegionPeer::check_leader)
    }

    fn async_write(
        &self,
        ctx: Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<> {
        let (events, receiver) = Events::new(subscribed);
        self.with(|state| state.write(Request { ctx, data, events }));
        receiver
    }

    fn prepare_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        assert!(!start_ts.is_zero(), "zero stands for no flashback");
        ready(self.with(|state| {
            state.peer_of(&ctx)?.check_context(&ctx)?;
            state.apply_committed(ctx.get_region_id());
            state.peer_of(&ctx)?.begin_flashback(start_ts.into_inner())
        }))
    }

    fn finish_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        ready(self.with(|state| {
            state.peer_of(&ctx)?.check_context(&ctx)?;
            state.apply_committed(ctx.get_region_id());
            state.peer_of(&ctx)?.end_flashback(start_ts.into_inner())
        }))
    }

    fn split_region(
        &self,
        ctx: Context,
        keys: Vec<Key>,
    ) -> impl Future<Output = Result<Vec<metapb::Region>>> + Send + 'static + use<> {
        ready(self.with(|state| {
            let peer = state.peer_of(&ctx)?;
            peer.check_context(&ctx)?;
            let mut outside = keys
                .iter()
                .map(|key| check_key(&peer.region, key.as_encoded()));
            outside.try_for_each(|checked| checked)?;
            Ok(state.split(ctx.get_region_id(), keys))
        }))
    }

    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch) {
        self.with(|state| kv::space::watched_snapshot(&state.disk, range))
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let range = |cf| Modify::DeleteRange(cf, start.clone(), end.clone());

        // Every write holds the lock of the state, so no put comes between the check and this one.
        ready(self.with(|state| {
            if watch.as_ref().is_some_and(PutWatch::has_put) {
                return Err(kv::region_error::stale_command().into());
            }
            state.write_data(Cf::DATA.map(range).into())
        }))
    }
}
