//! The engine as the transaction layer sees it. Snapshots are lease reads on the caller's thread
//! where possible; writes go through the regions' Raft logs.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine_traits::{KvEngine, PutWatch};
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, FutureExt, Shared, ready};
use futures::{Future, Stream};
use kv::in_memory_locks::RegionStamp;
use kv::region_check::{check_key, check_ranges};
use kv::space::{DestroyQueue, DiskGate, watched_snapshot};
use kv::{
    Engine, Error, RegionBounds, RegionSnapshot, Result, SnapshotContext, Subscribed, WriteData,
    WriteEvent, region_error,
};
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest, SplitRequest};
use kvproto::{errorpb, kvrpcpb};
use liveness::Liveness;
use parking_lot::Mutex;
use raftstore::{
    AdminCommand, Done, ReadCommand, ReadView, Rejection, Reply, RequestContext, StoreMeta,
    WriteCommand,
};
use runtime::{Clock, Instant, ShutdownTrigger, Spawner, Timer};
use txn_types::{Key, KeyRange, TimeStamp, split_keys};

use crate::commands::{Command, CommandQueue, queue_full};
use crate::environment::{SplitIds, Transport};
use crate::flashback::{Change, FlashbackCommand};
use crate::gaps::GapAnnouncer;
use crate::inbox::Inbox;
use crate::regions::{RegionView, Regions, stamp};
use crate::resolved_ts::Resolver;
use crate::split_check::{Halve, SplitConfig, round_to_boundary};
use crate::write::{WriteQuota, WriteReply, nothing_to_write, rejected, requests};

/// A [`kv::Engine`] whose regions are replicated with Raft.
///
/// Clones share the same regions. The regions stop when the last clone is dropped or
/// [`close`](Self::close) is called.
///
/// # Errors
///
/// Reads and writes go through [`kv::Engine`]. A request that the region rejects fails with
/// [`kv::Error::Region`], whose region error says how to retry:
///
/// - `NotLeader`, `RegionNotFound`, `EpochNotMatch`, `KeyNotInRegion`: the caller's route is stale.
/// - `ServerIsBusy`: too many writes are pending, or the store is stopping.
/// - `DiskFull`, `RaftEntryTooLarge`: the write was not proposed.
/// - `UndeterminedResult`: the write was proposed and may still be committed.
///
/// A write whose deadline has passed fails with [`kv::Error::DeadlineExceeded`].
///
/// # Examples
///
/// A single store with an in-memory engine and log, on the deterministic executor:
///
/// ```
/// use std::sync::Arc;
/// use std::time::Duration;
///
/// use data_files::DataFiles;
/// use engine_mem::MemEngine;
/// use engine_traits::{Cf, KvEngine as _, WriteOptions};
/// use futures::future::{BoxFuture, FutureExt as _, ready};
/// use kv::{Engine as _, LocalRegion, Modify, Snapshot as _, SnapshotContext, WriteData};
/// use kvproto::metapb::Region;
/// use kvproto::raft_serverpb::RaftMessage;
/// use raft_log_engine::MemoryLog;
/// use raftkv::{Hooks, Inbox, Options, Pools, RaftEngine, SplitConfig};
/// use raftkv::{SplitId, SplitIds, Transport};
/// use raftstore::{Config, SnapshotFiles, states};
/// use runtime::Stepper;
/// use txn_types::Key;
///
/// // There are no other stores to send to, and no PD to allocate ids.
/// struct Standalone;
///
/// impl Transport for Standalone {
///     fn send(&self, _: Vec<RaftMessage>) {}
///     fn send_snapshot(&self, _: RaftMessage, _: SnapshotFiles) {}
/// }
///
/// impl SplitIds for Standalone {
///     fn allocate(&self, _: &Region, _: usize) -> BoxFuture<'static, kv::Result<Vec<SplitId>>> {
///         ready(Err(kv::Error::Closed)).boxed()
///     }
/// }
///
/// // Bootstrap region 2, whose only peer (id 3) is on store 1.
/// let region = LocalRegion::all_keys(2, 1, 3);
/// let data = MemEngine::default();
/// let mut batch = data.write_batch();
/// states::put_new_region(&mut batch, &region.region).unwrap();
/// data.write(batch, &WriteOptions::SYNCED).unwrap();
///
/// let snapshots = tempfile::tempdir().unwrap();
/// let stepper = Stepper::new(0);
/// let options = Options {
///     store_id: 1,
///     engine: data,
///     log: MemoryLog::default(),
///     config: Config::default(),
///     max_pending_bytes: 64 << 20,
///     inbox: Inbox::new(64 << 20, 1),
///     transport: Arc::new(Standalone),
///     split_ids: Arc::new(Standalone),
///     split: SplitConfig::default(),
///     snapshots: snapshots.path().to_owned(),
///     data_files: DataFiles::plain(),
///     on_fatal: Arc::new(|reason: &str| panic!("{reason}")),
///     pools: Pools::default(),
///     inline_round_max: Duration::ZERO,
///     hooks: Hooks::default(),
///     checks_invariants: false,
/// };
/// let engine = RaftEngine::start(options, &stepper.runtime()).unwrap();
///
/// // The write completes when it has been committed and applied.
/// let key = Key::from_raw(b"key");
/// let put = Modify::Put(Cf::Default, key.clone(), b"value".to_vec());
/// let write = kv::write(&engine, region.context(), WriteData::new(vec![put]));
/// stepper.block_on(write).unwrap();
///
/// let read = engine.async_snapshot(SnapshotContext::new(region.context()));
/// let snapshot = stepper.block_on(read).unwrap();
/// assert_eq!(snapshot.get(Cf::Default, &key).unwrap().unwrap(), b"value");
/// ```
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
    pub(crate) commands: CommandQueue,
    pub(crate) regions: Arc<Regions>,
    pub(crate) disk: Arc<DiskGate>,
    pub(crate) destroy: Arc<DestroyQueue>,
    pub(crate) quota: Arc<WriteQuota>,
    pub(crate) max_write_bytes: AtomicUsize,
    /// The maximum bytes of an encoded split key that a client or PD has chosen.
    pub(crate) split_key_bytes_max: AtomicUsize,
    pub(crate) store_id: u64,
    pub(crate) meta: Arc<StoreMeta>,
    pub(crate) split_ids: Arc<dyn SplitIds>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) resolver: Option<Resolver>,
    pub(crate) gap_announcer: OnceLock<Arc<dyn GapAnnouncer>>,
    pub(crate) spawner: Spawner,
    pub(crate) clock: Clock,
    pub(crate) timer: Timer,
    /// A lease that expires within this time is renewed.
    pub(crate) renew_ahead: Duration,
    /// Completes when all threads have stopped.
    pub(crate) stopped: Shared<oneshot::Receiver<()>>,
    pub(crate) split: Arc<Mutex<SplitConfig>>,
    pub(crate) splits_paused_until: Mutex<Option<Instant>>,
    pub(crate) halve: mpsc::UnboundedSender<Halve>,
    pub(crate) liveness: Option<Arc<Liveness>>,
    /// Stops the split checker and the liveness heartbeats when triggered or dropped.
    pub(crate) stop: ShutdownTrigger,
}

impl<E> Drop for Inner<E> {
    fn drop(&mut self) {
        self.commands.close();
        self.destroy.close();
    }
}

impl<E: KvEngine> RaftEngine<E> {
    /// Rejects further requests. The returned future completes when no thread of this engine holds
    /// the KV engine any more.
    pub fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        let inner = &self.inner;
        inner.commands.close();
        inner.destroy.close();
        inner.stop.trigger();
        inner.stopped.clone().map(drop)
    }

    /// Returns the inbox for messages from other stores.
    #[must_use]
    pub fn inbox(&self) -> Inbox {
        Inbox::over(&self.inner.commands)
    }

    /// Returns the store's liveness state, which responds to the liveness heartbeats of other
    /// stores, or `None` if [`Transport::liveness`](crate::Transport::liveness) returned `None`.
    #[must_use]
    pub fn liveness(&self) -> Option<&Arc<Liveness>> {
        self.inner.liveness.as_ref()
    }

    /// Returns the underlying KV engine, for maintenance and metrics.
    pub fn kv_engine(&self) -> &E {
        &self.inner.engine
    }

    /// Returns the id of the store.
    pub fn store_id(&self) -> u64 {
        self.inner.store_id
    }

    /// Records that the store has fetched a timestamp from PD and updated `max_ts` since the
    /// region's leader was elected in `term`. See [`kv::Snapshot::max_ts_synced`].
    ///
    /// `version` is the region's epoch version from before the sync. Returns `false` if a merge
    /// may have made another sync necessary.
    pub fn max_ts_synced(&self, region_id: u64, term: u64, version: u64) -> bool {
        let stamp = RegionStamp { term, version };
        self.inner.regions.max_ts_synced(region_id, stamp)
    }

    /// Transfers the leadership of a region, with its in-memory locks, to the peer `peer_id`. `Ok`
    /// means that the transfer has started, not that it has succeeded.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`] if the region is not on this store, the store is busy or
    /// stopping, or the peer rejects the transfer, for example because it is not the leader or the
    /// target is not a responsive voter. Fails with [`kv::Error::Closed`] if the event loop stops
    /// before it responds.
    pub fn transfer_leader(
        &self,
        region_id: u64,
        peer_id: u64,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let command = Command::TransferLeader {
            region_id,
            peer_id,
            responder,
        };
        self.inner.commands.submit(command, 0);
        response.map(|result| Ok(result.map_err(|_| Error::Closed)??))
    }

    /// Splits a region led by this store into two of about equal size. A region with fewer than two
    /// keys is left as it is, and the result is `Ok`.
    ///
    /// # Errors
    ///
    /// Fails with `RegionNotFound` if this store does not lead the region, and with
    /// [`kv::Error::Closed`] if the engine is closed. Errors of the scan and of
    /// [`kv::Engine::split_region`] are passed on.
    pub fn halve_region(
        &self,
        region_id: u64,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let halve_request = Halve {
            region_id,
            responder,
        };
        // If the split checker has stopped, the sender is dropped and the result is `Closed`.
        let _ = self.inner.halve.unbounded_send(halve_request);
        response.map(|result| result.unwrap_or(Err(Error::Closed)))
    }

    /// Proposes an admin command, such as a conf change or a split. Returns the resulting regions
    /// once it has been applied.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`] if the command is rejected, for example with `NotLeader` or
    /// `EpochNotMatch`. `UndeterminedResult` means that the command may still take effect.
    pub fn administer(
        &self,
        ctx: kvrpcpb::Context,
        request: AdminRequest,
    ) -> impl Future<Output = Result<Vec<Region>>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let region_id = ctx.get_region_id();
        let command = AdminCommand {
            request_ctx: RequestContext {
                ctx,
                ..RequestContext::default()
            },
            request,
            reply: Box::new(AdminReply(responder)),
        };
        self.inner
            .commands
            .submit(Command::Administer(region_id, Box::new(command)), 0);
        response.map(|result| result.unwrap_or_else(|_| Err(undetermined())))
    }

    /// Splits a region at `keys`, of which each may have `key_bytes_max`.
    pub(crate) fn split_at(
        &self,
        ctx: kvrpcpb::Context,
        mut keys: Vec<Key>,
        key_bytes_max: usize,
    ) -> impl Future<Output = Result<Vec<Region>>> + Send + 'static + use<E> {
        let engine = self.clone();
        let region =
            self.read_via_peer(SnapshotContext::new(ctx.clone()), |_, view| Ok(view.region));
        async move {
            let region = region.await?;

            split_keys::check(keys.iter().map(Key::as_encoded), key_bytes_max)
                .map_err(|exceeded| split_too_large(region.get_id(), exceeded))?;

            for key in &mut keys {
                check_key(&region, key.as_encoded())?;

                let boundary = round_to_boundary(&engine.inner.engine, key.as_encoded())?;
                *key = Key::from_encoded_slice(boundary);
            }

            keys.sort();
            keys.dedup();

            // A rounded key precedes a region that an earlier release began among versions.
            keys.retain(|key| key.as_encoded() > region.get_start_key());
            if keys.is_empty() {
                return Ok(vec![region]);
            }
            let ids = engine.inner.split_ids.allocate(&region, keys.len());
            let ids = ids.await?;
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::BatchSplit);
            // With sequential inserts the rightmost part stays hot. It keeps the region id, so
            // clients do not have to look up a new region for it.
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

    /// Tries a lease read on the caller's thread. Returns `None` unless the region's leader is on
    /// this store and holds a lease; only the peer in the event loop can report the reason.
    fn try_lease_read(
        &self,
        ctx: &kvrpcpb::Context,
        check: impl FnOnce(&Region) -> Result<()>,
    ) -> Option<Result<RegionSnapshot<E::Snapshot>>> {
        let inner = &*self.inner;
        let view = inner.regions.get(ctx.get_region_id())?;
        if !view.serves(ctx) {
            return None;
        }
        if let Err(error) = check(view.region()) {
            return Some(Err(error));
        }
        let snapshot = inner.engine.snapshot();
        // The lease is checked after the snapshot is taken. If it had expired before, the snapshot
        // could miss writes of a newer leader.
        if !inner.holds_lease(&view) {
            return None;
        }
        let locks = view.locks.at(view.stamp());
        let snapshot = RegionSnapshot::new(snapshot, view.bounds.clone(), view.term(), locks);
        Some(Ok(snapshot.with_max_ts_synced(view.max_ts_synced())))
    }

    /// Sends a read to the region's peer, which calls `then` once it is safe to take a snapshot.
    fn read_via_peer<T: Send + 'static, F>(
        &self,
        ctx: SnapshotContext,
        then: F,
    ) -> impl Future<Output = Result<T>> + Send + 'static + use<E, T, F>
    where
        F: FnOnce(&Inner<E>, ReadView) -> Result<T> + Send + 'static,
    {
        let region_id = ctx.ctx.get_region_id();
        let (command, response) = self.read_command(ctx, then);
        self.inner
            .commands
            .submit(Command::Read(region_id, command), 0);
        response.map(|result| result.unwrap_or(Err(Error::Closed)))
    }

    /// Builds the command for such a read, and the channel of its result.
    pub(crate) fn read_command<T: Send + 'static>(
        &self,
        ctx: SnapshotContext,
        then: impl FnOnce(&Inner<E>, ReadView) -> Result<T> + Send + 'static,
    ) -> (ReadCommand, oneshot::Receiver<Result<T>>) {
        let (responder, response) = oneshot::channel();
        // A weak reference: a queued command must not keep the engine from being closed.
        let inner = Arc::downgrade(&self.inner);
        let submitted = self.inner.clock.now();
        let command = ReadCommand {
            start_ts: ctx.start_ts.into_inner(),
            request_ctx: RequestContext {
                ctx: ctx.ctx,
                flashback: ctx.flashback,
                ..RequestContext::default()
            },
            reply: Box::new(move |view| {
                let taken = view.map_err(Error::from).and_then(|view| {
                    let inner = inner.upgrade().ok_or(Error::Closed)?;
                    let waited = inner.clock.now() - submitted;
                    crate::metrics::SNAPSHOT_SECONDS.observe(waited.as_secs_f64());
                    then(&inner, view)
                });
                drop(responder.send(taken));
            }),
        };
        (command, response)
    }

    /// Checks a write, and queues it for its region.
    pub(crate) fn submit_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> mpsc::UnboundedReceiver<WriteEvent> {
        let Inner {
            commands,
            regions,
            clock,
            ..
        } = &*self.inner;
        let deadline = data.deadline;
        if deadline.is_some_and(|deadline| deadline <= clock.now()) {
            return rejected(Error::DeadlineExceeded);
        }
        let bytes = data.size();
        let region_id = ctx.get_region_id();
        let view = regions.get(region_id);
        // If the context does not match the view, the peer reports the error.
        let matching = view.as_ref().filter(|view| view.matches_context(&ctx));
        if let Some(view) = matching {
            if let Err(error) = self
                .inner
                .check_write_size(view.region(), &ctx, &data, bytes)
            {
                return rejected(error);
            }
            if view
                .locks
                .unlock_unwritten(&self.inner.engine, &data.modifies)
            {
                return nothing_to_write(subscribed);
            }
        }
        let Some(permit) = self.inner.quota.take(bytes) else {
            return rejected(queue_full().into());
        };
        if let Some(view) = &view {
            view.record_write(&data.modifies, bytes);
        }
        let locks = view.and_then(|view| view.locks.write_begins(&data.modifies));
        let (reply, events) = WriteReply::new(subscribed, locks);
        let mut reply = reply.holding(permit, clock);
        reply.needs_outcome = data.term.is_some();
        let command = WriteCommand {
            request_ctx: RequestContext {
                ctx,
                decided_in: data.term,
                flashback: data.flashback,
                deadline,
            },
            requests: requests(data.modifies),
            one_pc: data.one_pc,
            reply: Box::new(reply),
        };
        commands.submit(Command::Write(region_id, command), bytes);
        events
    }

    fn flashback(
        &self,
        ctx: kvrpcpb::Context,
        change: Change,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let region_id = ctx.get_region_id();
        let command = FlashbackCommand {
            ctx,
            change,
            responder,
        };
        self.inner
            .commands
            .submit(Command::Flashback(region_id, command), 0);
        response.map(|result| result.unwrap_or_else(|_| Err(undetermined())))
    }
}

impl<E: KvEngine> Inner<E> {
    /// Returns whether the view is current and its lease is valid. Requests a renewal if the lease
    /// expires soon.
    pub(crate) fn holds_lease(&self, view: &RegionView) -> bool {
        let now = self.clock.now();
        let is_held = view.lease.held_at(now, self.clock.last_jump());

        let version = view.stamp().version;
        if !is_held || !view.lease.covers_version(version) || !view.is_current() {
            return false;
        }
        if view.lease.needs_renewal_by(now + self.renew_ahead) && view.request_renewal() {
            let region_id = view.region().get_id();
            self.commands.submit(Command::RenewLease(region_id), 0);
        }
        true
    }

    fn record_request(&self) {
        if let Some(liveness) = &self.liveness {
            liveness.record_request();
        }
    }

    /// Rejects a write that is too large or for which there is not enough disk space.
    fn check_write_size(
        &self,
        region: &Region,
        ctx: &kvrpcpb::Context,
        data: &WriteData,
        bytes: usize,
    ) -> Result<()> {
        self.disk
            .check(self.store_id, ctx.get_disk_full_opt(), &data.modifies)?;
        if let Some((store_id, status)) = self.meta.fullest_needed_store(region) {
            let follower = DiskGate::default();
            follower.set(status, 0);
            follower.check(store_id, ctx.get_disk_full_opt(), &data.modifies)?;
        }
        if bytes > self.max_write_bytes.load(Ordering::Relaxed) {
            let region_id = ctx.get_region_id();
            return Err(region_error::raft_entry_too_large(region_id, bytes as u64).into());
        }
        // The bytes are written twice: to the Raft log and to the KV engine.
        self.disk.count(bytes.saturating_mul(2));
        Ok(())
    }

    /// Takes a snapshot. Must be called from the peer's read callback, on the event loop's thread.
    pub(crate) fn snapshot(&self, view: ReadView) -> RegionSnapshot<E::Snapshot> {
        let snapshot = self.engine.snapshot();
        let ReadView { region, term, .. } = view;
        let published = self.regions.get(region.get_id());
        let stamp = stamp(&region, term);
        let meter = published.as_ref().map(|view| view.meter.clone() as _);
        let (locks, max_ts_synced) = match published {
            Some(view) => (view.locks.at(stamp), view.max_ts_synced()),
            None => (self.regions.no_locks(stamp), false),
        };
        let bounds = Arc::new(
            RegionBounds::new(region)
                .replicated()
                .with_read_meter(meter),
        );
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
        self.inner.record_request();

        if !ctx.flashback {
            let check = |region: &Region| check_ranges(region, &ctx.key_ranges);
            let taken = self.try_stale_read(&ctx.ctx, ctx.start_ts, check);
            if let Some(taken) = taken.or_else(|| self.try_lease_read(&ctx.ctx, check)) {
                return Either::Left(ready(taken));
            }
            if ctx.ctx.get_replica_read() {
                return Either::Right(Either::Left(self.follower_read(ctx)));
            }
        }
        let ranges = ctx.key_ranges.clone();
        Either::Right(Either::Right(self.read_via_peer(
            ctx,
            move |inner, view| {
                check_ranges(&view.region, &ranges)?;
                Ok(inner.snapshot(view))
            },
        )))
    }

    fn safe_ts(&self, start: &[u8], end: &[u8]) -> TimeStamp {
        self.min_safe_ts(start, end).into()
    }

    fn read_index(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<u64>> + Send + 'static + use<E> {
        self.read_via_peer(ctx, |_, view| Ok(view.applied))
    }

    fn regions_led_so(
        &self,
        leaders: Vec<kvrpcpb::LeaderInfo>,
    ) -> impl Future<Output = Vec<u64>> + Send + 'static + use<E> {
        self.check_leaders(leaders)
    }

    fn memory_snapshot(
        &self,
        ctx: &kvrpcpb::Context,
        start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<Result<Self::Snap>> {
        self.inner.record_request();

        let check = |region: &Region| match key {
            Some(key) => check_key(region, key.as_encoded()),
            None => Ok(()),
        };
        let taken = self.try_stale_read(ctx, start_ts, check);
        let taken = taken.or_else(|| self.try_lease_read(ctx, check))?;
        Some(taken.map(RegionSnapshot::of_memory))
    }

    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<E> {
        self.inner.record_request();

        match self.gap_of_write(&data.modifies) {
            Some(range) => self.write_after_announcing(range, ctx, data, subscribed),
            None => self.submit_write(ctx, data, subscribed),
        }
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
        keys: Vec<Key>,
    ) -> impl Future<Output = Result<Vec<Region>>> + Send + 'static + use<E> {
        let key_bytes_max = self.inner.split_key_bytes_max.load(Ordering::Relaxed);

        self.split_at(ctx, keys, key_bytes_max)
    }

    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch) {
        watched_snapshot(&self.inner.engine, range)
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        self.destroy_after_announcing(start, end, watch)
    }
}

/// The reply channel of an admin command.
struct AdminReply(oneshot::Sender<Result<Vec<Region>>>);

impl Reply for AdminReply {
    fn finish(self: Box<Self>, outcome: std::result::Result<Done, Rejection>) {
        let changed = outcome.map(|done| match done {
            Done::Regions(regions) => regions,
            Done::Written => Vec::new(),
        });
        drop(self.0.send(changed.map_err(Error::from)));
    }
}

/// Returns `RaftEntryTooLarge`, the region error that clients do not retry. BR responds to it with
/// smaller batches of keys.
fn split_too_large(region_id: u64, exceeded: split_keys::LimitExceeded) -> Error {
    let mut error = errorpb::Error::default();
    error.set_message(exceeded.to_string());
    error.mut_raft_entry_too_large().set_region_id(region_id);
    error.into()
}

fn undetermined() -> Error {
    region_error::undetermined_result("no result was reported for the admin command").into()
}
