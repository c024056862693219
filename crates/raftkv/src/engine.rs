//! The engine as transactions see it: snapshots on the caller's thread where the region's leader has a lease, writes by
//! way of the regions.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, FutureExt, Shared, join_all, ready};
use futures::{Future, Stream};
use kv::region_check::{check_key, check_ranges};
use kv::space::{Deleted, DestroyQueue, Destroyer, DiskGate};
use kv::{
    Engine, Error, Modify, OnFatal, RegionBounds, RegionSnapshot, Result, SnapshotContext,
    Subscribed, WriteData, WriteEvent, region_error,
};
use kvproto::kvrpcpb;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest, SplitRequest};
use liveness::Liveness;
use parking_lot::Mutex;
use raft_log_engine::RaftLog;
use raftstore::{
    AdminCommand, Config, Done, Envelope, ReadCommand, ReadView, Refusal, Reply, Store,
    StoreContext, WriteCommand,
};
use runtime::{Clock, Runtime, ShutdownTrigger, Timer, shutdown_pair};
use txn_types::{Key, TimeStamp};

use crate::driver::Driver;
use crate::flashback::{Change, FlashbackCommand};
use crate::inbox::Inbox;
use crate::metrics;
use crate::orders::{Order, Orders, too_many};
use crate::regions::{RegionView, Regions, stamp};
use crate::results::Results;
use crate::snapshots;
use crate::split_check::{Halve, SplitCheck, SplitConfig};
use crate::surroundings::{SplitIds, Transport};
use crate::upkeep::delete_all;
use crate::write::{Answer, FreedRanges, WriteQuota, nothing_to_write, refused, requests};
use crate::{appliers, beats};

/// What an entry may have. Writes are refused long before that: see [`Config::entry_max_bytes`].
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// What a store is started with.
pub struct Start<E, L> {
    /// The store's id.
    pub store_id: u64,
    /// The data, and the states of the store's regions.
    pub engine: E,
    /// The Raft logs.
    pub log: L,
    /// Settings of the regions.
    pub config: Config,
    /// Bytes of writes that may be under way at once. Beyond, writers hear that the store is busy.
    pub max_pending_bytes: usize,
    /// Where the store hears from others.
    pub inbox: Inbox,
    /// The ways to other stores.
    pub transport: Arc<dyn Transport>,
    /// Where ids of new regions come from.
    pub split_ids: Arc<dyn SplitIds>,
    /// When regions are split by themselves.
    pub split: SplitConfig,
    /// A folder for snapshots on their way to and from other stores. It is the engine's alone, and must be on one disk with
    /// the data.
    pub snapshots: PathBuf,
    /// Called when a disk has failed: the process must end.
    pub on_fatal: OnFatal,
}

/// A [`kv::Engine`] whose regions are replicated.
///
/// When the last clone is dropped the regions stop.
pub struct RaftEngine<E: KvEngine> {
    pub(crate) inner: Arc<Inner<E>>,
}

impl<E: KvEngine> Clone for RaftEngine<E> {
    fn clone(&self) -> Self {
        RaftEngine {
            inner: self.inner.clone(),
        }
    }
}

pub(crate) struct Inner<E> {
    pub(crate) engine: E,
    pub(crate) orders: Orders,
    pub(crate) regions: Arc<Regions>,
    pub(crate) disk: Arc<DiskGate>,
    pub(crate) destroy: Arc<DestroyQueue>,
    pub(crate) quota: Arc<WriteQuota>,
    pub(crate) max_write_bytes: AtomicUsize,
    store_id: u64,
    split_ids: Arc<dyn SplitIds>,
    clock: Clock,
    pub(crate) timer: Timer,
    /// A lease that ends within that time is renewed.
    renew_ahead: Duration,
    stopped: Shared<oneshot::Receiver<()>>,
    destroyer_stopped: Shared<oneshot::Receiver<()>>,
    pub(crate) split: Arc<Mutex<SplitConfig>>,
    halve: mpsc::UnboundedSender<Halve>,
    /// Ends the check of sizes, also when it is dropped.
    stop_check: ShutdownTrigger,
    check_stopped: Shared<oneshot::Receiver<()>>,
    snapshots_stopped: [Shared<oneshot::Receiver<()>>; 2],
    liveness: Option<Arc<Liveness>>,
    /// Ends the beats, also when it is dropped.
    stop_beats: ShutdownTrigger,
}

impl<E> Drop for Inner<E> {
    fn drop(&mut self) {
        self.orders.close();
        self.destroy.close();
    }
}

impl<E: KvEngine> RaftEngine<E> {
    /// Runs the regions that the store has, on a thread of their own.
    pub fn start<L: RaftLog>(start: Start<E, L>, runtime: &Runtime) -> raftstore::Result<Self> {
        let Start {
            store_id,
            engine,
            log,
            mut config,
            max_pending_bytes,
            inbox,
            transport,
            split_ids,
            split,
            snapshots,
            on_fatal,
        } = start;
        let (stopped, until_stopped) = oneshot::channel();
        let election_ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
        let tick_interval = config.tick_interval;
        // What was admitted is never refused for its size: the limit may change while it is on its way.
        let max_write_bytes = config.entry_max_bytes;
        config.entry_max_bytes = ENTRY_BYTES_MAX;
        let raft_log = log.clone();
        let context = StoreContext {
            store_id,
            config: Arc::new(config),
            log,
            seed: runtime.rng.u64(),
            snapshots: snapshots.join("received"),
        };
        let now = runtime.clock.now();
        let mut store = Store::open(context, engine.clone(), now)?;
        let ways = transport.clone();
        store.send_ahead(move |messages| {
            messages.iter().for_each(metrics::sent);
            ways.send(messages);
        });
        let orders = inbox.orders().clone();
        let (liveness, stop_beats) = beats::start(&mut store, &transport, &orders, (now, runtime))?;
        let results = Results::new(&orders);
        let (give, appliers) = appliers::start(&engine, &results, &on_fatal, runtime)?;
        store.apply_apart(give);
        let made = snapshots.join("made");
        let (snapshots, jobs) =
            snapshots::start(&engine, &raft_log, made, &results, &on_fatal, runtime);
        let mut driver = Driver {
            store_id,
            store,
            orders,
            snapshots,
            results,
            regions: Arc::new(Regions::new(store_id)),
            transport,
            disk: Arc::default(),
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            tick_interval,
            transfer_time: tick_interval * election_ticks * 2,
            ticks: 0,
            transferring: BTreeMap::new(),
            compacting: Vec::new(),
            put_off: Vec::new(),
            shrinking: false,
            on_fatal,
            liveness: liveness.clone(),
            _appliers: appliers,
            _stopped: stopped,
        };
        driver.round(now)?;
        let (ended, destroyer_stopped) = oneshot::channel();
        let delete_all = delete_all(
            engine.clone(),
            raft_log,
            driver.regions.clone(),
            driver.orders.clone(),
        );
        let (destroyer, destroy) = Destroyer::new(engine.clone(), delete_all, ended);
        let (halve, asked) = mpsc::unbounded();
        let (stop_check, stop) = shutdown_pair();
        let (check_ended, check_stopped) = oneshot::channel();
        let split = Arc::new(Mutex::new(split));
        let inner = Arc::new(Inner {
            engine,
            orders: driver.orders.clone(),
            regions: driver.regions.clone(),
            disk: driver.disk.clone(),
            destroy,
            quota: WriteQuota::new(max_pending_bytes),
            max_write_bytes: max_write_bytes.into(),
            store_id,
            split_ids,
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            renew_ahead: tick_interval * 2,
            stopped: until_stopped.shared(),
            destroyer_stopped: destroyer_stopped.shared(),
            split: split.clone(),
            halve,
            stop_check,
            check_stopped: check_stopped.shared(),
            snapshots_stopped: jobs.map(FutureExt::shared),
            liveness,
            stop_beats,
        });
        let check = SplitCheck {
            engine: Arc::downgrade(&inner),
            config: split,
            asked,
            timer: runtime.timer.clone(),
            stop,
            _ended: check_ended,
        };
        let spawner = &runtime.spawner;
        drop(spawner.spawn_dedicated("raftstore", driver.run()));
        drop(spawner.spawn_dedicated("kv-destroyer", destroyer.run()));
        drop(spawner.spawn_dedicated("split-check", check.run()));
        Ok(RaftEngine { inner })
    }

    /// Refuses further requests, and is done when no thread of this engine holds the one below any more.
    pub fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        let inner = &self.inner;
        inner.orders.close();
        inner.destroy.close();
        inner.stop_check.trigger();
        inner.stop_beats.trigger();
        let ends = [
            &inner.stopped,
            &inner.destroyer_stopped,
            &inner.check_stopped,
            &inner.snapshots_stopped[0],
            &inner.snapshots_stopped[1],
        ];
        join_all(ends.map(Clone::clone)).map(drop)
    }

    /// Where the store hears from others.
    #[must_use]
    pub fn inbox(&self) -> Inbox {
        Inbox::over(&self.inner.orders)
    }

    /// Answers stores that ask whether this one lives, where [`Transport::liveness`] lets it ask them.
    #[must_use]
    pub fn liveness(&self) -> Option<&Arc<Liveness>> {
        self.inner.liveness.as_ref()
    }

    /// The engine below, for upkeep and figures.
    pub fn kv_engine(&self) -> &E {
        &self.inner.engine
    }

    /// After an election the placement driver has told its largest timestamp: see [`kv::Snapshot::max_ts_synced`].
    pub fn max_ts_synced(&self, region_id: u64, term: u64) {
        self.inner.regions.max_ts_synced(region_id, term);
    }

    /// Hands the leadership of a region to another peer, with the locks that are in memory. It is an attempt.
    pub fn transfer_leader(
        &self,
        region_id: u64,
        peer_id: u64,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (answer, answered) = oneshot::channel();
        let order = Order::TransferLeader {
            region_id,
            peer_id,
            answer,
        };
        self.inner.orders.give(order, 0);
        answered.map(|answer| Ok(answer.map_err(|_| Error::Closed)??))
    }

    /// Splits a region that is led here into two of about the same size.
    pub fn halve_region(
        &self,
        region_id: u64,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (answer, answered) = oneshot::channel();
        let asked = Halve { region_id, answer };
        // Without anybody who takes it there is no answer either.
        let _ = self.inner.halve.unbounded_send(asked);
        answered.map(|answer| answer.unwrap_or(Err(Error::Closed)))
    }

    /// Changes a region itself, such as its members, and gives the regions as they are afterwards.
    pub fn administer(
        &self,
        ctx: kvrpcpb::Context,
        request: AdminRequest,
    ) -> impl Future<Output = Result<Vec<Region>>> + Send + 'static + use<E> {
        let (answer, answered) = oneshot::channel();
        let region_id = ctx.get_region_id();
        let command = AdminCommand {
            envelope: Envelope {
                ctx,
                ..Envelope::default()
            },
            request,
            reply: Box::new(Changed(answer)),
        };
        self.inner
            .orders
            .give(Order::Administer(region_id, Box::new(command)), 0);
        answered.map(|answer| answer.unwrap_or_else(|_| Err(unknown())))
    }

    /// A snapshot on this thread, if the region's leader is here and has a lease. Only the region itself says why not.
    fn snapshot_now(
        &self,
        ctx: &kvrpcpb::Context,
        check: impl FnOnce(&Region) -> Result<()>,
    ) -> Option<Result<RegionSnapshot<E::Snapshot>>> {
        let inner = &*self.inner;
        let view = inner.regions.get(ctx.get_region_id())?;
        if !view.serves(ctx) {
            return None;
        }
        if let Err(error) = check(&view.region) {
            return Some(Err(error));
        }
        let snapshot = inner.engine.snapshot();
        // In this order: had the lease ended before the snapshot, another leader's writes could be missing from it.
        if !inner.holds_lease(&view) {
            return None;
        }
        let locks = view.locks.at(view.stamp());
        let snapshot = RegionSnapshot::new(snapshot, view.bounds.clone(), view.term(), locks);
        Some(Ok(snapshot.with_max_ts_synced(view.max_ts_synced())))
    }

    /// Asks the region for a moment at which a snapshot may be taken.
    fn ask<T: Send + 'static, F>(
        &self,
        ctx: SnapshotContext,
        then: F,
    ) -> impl Future<Output = Result<T>> + Send + 'static + use<E, T, F>
    where
        F: FnOnce(&Inner<E>, ReadView) -> Result<T> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        let region_id = ctx.ctx.get_region_id();
        // Not the engine itself: an order that waits must not keep it from being closed.
        let inner = Arc::downgrade(&self.inner);
        let command = ReadCommand {
            start_ts: ctx.start_ts.into_inner(),
            envelope: Envelope {
                ctx: ctx.ctx,
                flashback: ctx.flashback,
                ..Envelope::default()
            },
            reply: Box::new(move |view| {
                let taken = view.map_err(Error::from).and_then(|view| {
                    let inner = inner.upgrade().ok_or(Error::Closed)?;
                    then(&inner, view)
                });
                drop(answer.send(taken));
            }),
        };
        self.inner.orders.give(Order::Read(region_id, command), 0);
        answered.map(|answer| answer.unwrap_or(Err(Error::Closed)))
    }

    fn flashback(
        &self,
        ctx: kvrpcpb::Context,
        change: Change,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (answer, answered) = oneshot::channel();
        let region_id = ctx.get_region_id();
        let command = FlashbackCommand {
            ctx,
            change,
            answer,
        };
        self.inner
            .orders
            .give(Order::Flashback(region_id, command), 0);
        answered.map(|answer| answer.unwrap_or_else(|_| Err(unknown())))
    }
}

impl<E: KvEngine> Inner<E> {
    /// Whether the view is current, and its lease goes on; it is renewed before it ends.
    pub(crate) fn holds_lease(&self, view: &RegionView) -> bool {
        let now = self.clock.now();
        if !view.lease.held_at(now) || !view.is_current() {
            return false;
        }
        if view.lease.needs_renewal_by(now + self.renew_ahead) && view.ask_to_renew() {
            let region_id = view.region.get_id();
            self.orders.give(Order::RenewLease(region_id), 0);
        }
        true
    }

    /// Refuses a write that is too large, or that the disk has no room for.
    fn check_room(&self, ctx: &kvrpcpb::Context, data: &WriteData, bytes: usize) -> Result<()> {
        self.disk
            .check(self.store_id, ctx.get_disk_full_opt(), &data.modifies)?;
        if bytes > self.max_write_bytes.load(Ordering::Relaxed) {
            let region_id = ctx.get_region_id();
            return Err(region_error::raft_entry_too_large(region_id, bytes as u64).into());
        }
        // Once in the log, once in the data.
        self.disk.count(bytes.saturating_mul(2));
        Ok(())
    }

    /// What a write is about to delete that is worth a compaction.
    fn freed(&self, modifies: &[Modify]) -> Option<FreedRanges> {
        let ranges = modifies.iter();
        let ranges: Vec<_> = ranges
            .filter_map(|modify| Deleted::by(&self.engine, modify))
            .collect();
        (!ranges.is_empty()).then(|| FreedRanges {
            ranges,
            destroy: self.destroy.clone(),
        })
    }

    /// To be called when the region says so, on its thread.
    fn snapshot(&self, view: ReadView) -> RegionSnapshot<E::Snapshot> {
        let snapshot = self.engine.snapshot();
        let ReadView { region, term, .. } = view;
        let published = self.regions.get(region.get_id());
        let stamp = stamp(&region, term);
        let (locks, max_ts_synced) = match published {
            Some(view) => (view.locks.at(stamp), view.max_ts_synced()),
            None => (self.regions.no_locks(stamp), false),
        };
        let bounds = Arc::new(RegionBounds::new(region));
        RegionSnapshot::new(snapshot, bounds, NonZeroU64::new(term), locks)
            .with_max_ts_synced(max_ts_synced)
    }
}

impl<E: KvEngine> Engine for RaftEngine<E> {
    type Snap = RegionSnapshot<E::Snapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<Self::Snap>> + Send + 'static + use<E> {
        if !ctx.flashback {
            let check = |region: &Region| check_ranges(region, &ctx.key_ranges);
            if let Some(taken) = self.snapshot_now(&ctx.ctx, check) {
                return Either::Left(ready(taken));
            }
        }
        let ranges = ctx.key_ranges.clone();
        Either::Right(self.ask(ctx, move |inner, view| {
            check_ranges(&view.region, &ranges)?;
            Ok(inner.snapshot(view))
        }))
    }

    fn read_index(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<u64>> + Send + 'static + use<E> {
        self.ask(ctx, |_, view| Ok(view.applied))
    }

    fn regions_led_so(
        &self,
        leaders: Vec<kvrpcpb::LeaderInfo>,
    ) -> impl Future<Output = Vec<u64>> + Send + 'static + use<E> {
        self.compare(leaders)
    }

    fn memory_snapshot(
        &self,
        ctx: &kvrpcpb::Context,
        _start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<Result<Self::Snap>> {
        let check = |region: &Region| match key {
            Some(key) => check_key(region, key.as_encoded()),
            None => Ok(()),
        };
        let taken = self.snapshot_now(ctx, check)?;
        Some(taken.map(RegionSnapshot::of_memory))
    }

    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<E> {
        let Inner {
            orders,
            regions,
            clock,
            ..
        } = &*self.inner;
        let deadline = data.deadline;
        if deadline.is_some_and(|deadline| deadline <= clock.now()) {
            return refused(Error::DeadlineExceeded);
        }
        let bytes = data.size();
        let region_id = ctx.get_region_id();
        let view = regions.get(region_id);
        // The region itself says what is wrong with a request that does not mean it.
        let meant = view.as_ref().filter(|view| view.is_meant(&ctx));
        if let Some(view) = meant {
            if let Err(error) = self.inner.check_room(&ctx, &data, bytes) {
                return refused(error);
            }
            if view
                .locks
                .unlock_unwritten(&self.inner.engine, &data.modifies)
            {
                return nothing_to_write(subscribed);
            }
        }
        let Some(place) = self.inner.quota.take(bytes) else {
            return refused(too_many().into());
        };
        if let Some(view) = &view {
            view.grown.by(bytes);
        }
        let freed = self.inner.freed(&data.modifies);
        let locks = view.and_then(|view| view.locks.write_begins(&data.modifies));
        let (answer, events) = Answer::new(subscribed, locks);
        let answer = answer.holding(place, freed);
        let command = WriteCommand {
            envelope: Envelope {
                ctx,
                decided_in: data.term,
                flashback: data.flashback,
                deadline,
            },
            requests: requests(data.modifies),
            one_pc: data.one_pc,
            reply: Box::new(answer),
        };
        orders.give(Order::Write(region_id, command), bytes);
        events
    }

    fn prepare_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        assert!(!start_ts.is_zero(), "zero stands for no flashback");
        self.flashback(ctx, Change::Begin(start_ts))
    }

    fn finish_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        self.flashback(ctx, Change::Finish(start_ts))
    }

    fn split_region(
        &self,
        ctx: kvrpcpb::Context,
        mut keys: Vec<Key>,
    ) -> impl Future<Output = Result<Vec<Region>>> + Send + 'static + use<E> {
        let engine = self.clone();
        let region = self.ask(SnapshotContext::new(ctx.clone()), |_, view| Ok(view.region));
        async move {
            let region = region.await?;
            for key in &keys {
                check_key(&region, key.as_encoded())?;
            }
            keys.sort();
            keys.dedup();
            keys.retain(|key| key.as_encoded() != region.get_start_key());
            if keys.is_empty() {
                return Ok(vec![region]);
            }
            let ids = engine.inner.split_ids.allocate(&region, keys.len());
            let ids = ids.await?;
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::BatchSplit);
            // Where keys are appended, the end stays busy: clients need not learn of another region for it.
            request.mut_splits().set_right_derive(true);
            for (key, ids) in keys.into_iter().zip(ids) {
                let mut split = SplitRequest::default();
                split.set_split_key(key.into_encoded());
                split.set_new_region_id(ids.region_id);
                split.set_new_peer_ids(ids.peer_ids);
                request.mut_splits().mut_requests().push(split);
            }
            engine.administer(ctx, request).await
        }
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let queued = self.inner.destroy.push(start, end);
        async move { queued?.await.unwrap_or(Err(Error::Closed)) }
    }
}

/// Who waits for a change of a region.
struct Changed(oneshot::Sender<Result<Vec<Region>>>);

impl Reply for Changed {
    fn finish(self: Box<Self>, outcome: std::result::Result<Done, Refusal>) {
        let changed = outcome.map(|done| match done {
            Done::Regions(regions) => regions,
            Done::Written => Vec::new(),
        });
        drop(self.0.send(changed.map_err(Error::from)));
    }
}

fn unknown() -> Error {
    region_error::undetermined_result("nobody tells how the change ended").into()
}
