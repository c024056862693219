//! An unreplicated region on one engine.
//!
//! It checks the request context, takes engine snapshots on the caller's thread, and passes writes
//! to a single writer task. It never blocks a caller and never acknowledges a write before it is
//! durable.

mod config;
mod flashback;
mod queue;
mod region;
mod writer;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use engine_traits::{Cf, CompactionFilterFactory, KvEngine, PutWatch};
use futures::channel::oneshot;
use futures::future::{FutureExt, Shared};
use futures::{Future, Stream, future};
use kvproto_core::{kvrpcpb, metapb};
use runtime::{Clock, Runtime};
use txn_types::{Key, KeyRange, TimeStamp};

pub use config::Config;
use flashback::{Change, Flashback, Passage};
use queue::{PendingWrite, Queue, stopped};
pub use region::LocalRegion;
pub use writer::OnFatal;
use writer::{Counters, Writer, WriterQueue};

use crate::in_memory_locks::{LockTableLimits, LockTableQuota, RegionLocks};
use crate::region_check::{check_key, check_modifies, check_ranges, end_ranges};
use crate::region_snapshot::{RegionBounds, RegionSnapshot};
use crate::space::{self, DeleteAll, DestroyQueue, Destroyer, DiskGate, DiskStatus};
use crate::{
    Engine, Error, Leadership, Modify, Result, SnapshotContext, Subscribed, WriteData, WriteEvent,
    region_error,
};

/// An [`Engine`] on one storage engine, without replication.
///
/// When the last clone is dropped, the writer finishes the admitted writes and stops.
///
/// # Examples
/// ```
/// use std::sync::Arc;
///
/// use engine_mem::MemEngine;
/// use engine_traits::Cf;
/// use kv::{
///     Config, Engine, LocalEngine, LocalRegion, Modify, Snapshot, SnapshotContext, WriteData,
/// };
/// use runtime::Stepper;
/// use txn_types::Key;
///
/// let stepper = Stepper::new(1);
/// let region = LocalRegion::all_keys(2, 1, 3);
/// let open = |disk: MemEngine| {
///     let on_fatal = Arc::new(|reason: &str| panic!("the engine failed: {reason}"));
///     LocalEngine::new(disk, region.clone(), &stepper.runtime(), Config::default(), on_fatal)
/// };
///
/// let engine = open(MemEngine::new());
/// let key = Key::from_raw(b"k");
/// let put = Modify::Put(Cf::Default, key.clone(), b"v".to_vec());
/// stepper.block_on(kv::write(&engine, region.context(), WriteData::new(vec![put])))?;
///
/// // An acknowledged write is synced, so it survives a crash.
/// let restarted = open(engine.kv_engine().crash());
/// let request = SnapshotContext::new(region.context());
/// let snapshot = stepper.block_on(restarted.async_snapshot(request))?;
/// assert_eq!(snapshot.get(Cf::Default, &key)?, Some(b"v".to_vec()));
/// # Ok::<(), kv::Error>(())
/// ```
pub struct LocalEngine<E: KvEngine> {
    inner: Arc<Inner<E>>,
}

impl<E: KvEngine> Clone for LocalEngine<E> {
    fn clone(&self) -> Self {
        LocalEngine {
            inner: self.inner.clone(),
        }
    }
}

struct Inner<E> {
    engine: E,
    region: LocalRegion,
    flashback: Arc<Flashback>,
    bounds: Arc<RegionBounds>,
    queue: Arc<Queue>,
    /// In-memory pessimistic locks.
    memory_locks: RegionLocks,
    lock_quota: LockTableQuota,
    counters: Arc<Counters>,
    disk: DiskGate,
    clock: Clock,
    max_write_bytes: AtomicUsize,
    writer_stopped: Shared<oneshot::Receiver<()>>,
    destroy: Arc<DestroyQueue>,
    destroyer_stopped: Shared<oneshot::Receiver<()>>,
}

impl<E> Drop for Inner<E> {
    fn drop(&mut self) {
        self.queue.close();
        self.destroy.close();
    }
}

/// Statistics of a [`LocalEngine`]. Counters start at its creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LocalStats {
    /// Writes that became durable.
    pub writes: u64,
    /// Write groups, each of which is one synced engine write.
    pub groups: u64,
    /// Writes that were rejected because their deadline passed in the queue.
    pub expired: u64,
    /// Bytes that are queued or in flight.
    pub pending_bytes: usize,
}

impl<E: KvEngine> LocalEngine<E> {
    /// Serves `region` from `engine` and starts the writer on `runtime`. The caller has validated
    /// `config`.
    pub fn new(
        engine: E,
        region: LocalRegion,
        runtime: &Runtime,
        config: Config,
        on_fatal: OnFatal,
    ) -> Self {
        let queue = Arc::new(Queue::new(config.max_pending_bytes));
        let counters = Arc::new(Counters::default());
        let (stopped, writer_stopped) = oneshot::channel();
        let flashback = Arc::new(Flashback::new(region.region.clone()));
        let lock_quota = LockTableQuota::new(LockTableLimits::default());
        let memory_locks = RegionLocks::new(region.stamp(), lock_quota.clone());
        if !flashback.start_ts().is_zero() {
            memory_locks.begin_flashback();
        }
        let (ended, destroyer_stopped) = oneshot::channel();
        let delete_all = delete_all(queue.clone(), memory_locks.clone());
        let (destroyer, destroy) = Destroyer::new(engine.clone(), delete_all, ended);
        let writer = Writer {
            flashback: flashback.clone(),
            memory_locks: memory_locks.clone(),
            destroy: destroy.clone(),
            engine: engine.clone(),
            queue: WriterQueue(queue.clone()),
            counters: counters.clone(),
            clock: runtime.clock.clone(),
            max_group_bytes: config.max_group_bytes,
            on_fatal,
            _stopped: stopped,
        };
        drop(runtime.spawner.spawn_dedicated("kv-writer", writer.run()));
        drop(
            runtime
                .spawner
                .spawn_dedicated("kv-destroyer", destroyer.run()),
        );
        let inner = Inner {
            flashback,
            memory_locks,
            lock_quota,
            engine,
            bounds: Arc::new(RegionBounds::new(region.region.clone())),
            region,
            queue,
            counters,
            disk: DiskGate::default(),
            clock: runtime.clock.clone(),
            max_write_bytes: config.max_write_bytes.into(),
            writer_stopped: writer_stopped.shared(),
            destroy,
            destroyer_stopped: destroyer_stopped.shared(),
        };
        LocalEngine {
            inner: Arc::new(inner),
        }
    }

    /// Rejects further requests. The future completes when every admitted write has completed and
    /// no thread of this engine holds the underlying engine.
    pub fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<E> {
        let inner = &self.inner;
        inner.queue.close();
        inner.destroy.close();
        future::join(
            inner.writer_stopped.clone(),
            inner.destroyer_stopped.clone(),
        )
        .map(drop)
    }

    /// Returns the region that this engine serves.
    pub fn region(&self) -> &LocalRegion {
        &self.inner.region
    }

    /// Returns the current region metadata, including the flashback mark.
    pub fn current_region(&self) -> metapb::Region {
        self.inner.flashback.region()
    }

    /// Returns the underlying engine, for maintenance and statistics. Writing to it directly
    /// bypasses group commit and the region checks.
    pub fn kv_engine(&self) -> &E {
        &self.inner.engine
    }

    /// Installs a compaction filter factory for `cf`. The filters get encoded keys and never see
    /// local keys. It can be set once per column family while the engine is open.
    ///
    /// # Examples
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::put;
    /// # let stepper = runtime::Stepper::new(1);
    /// # let (engine, ctx) = setup::engine(&stepper);
    /// use std::sync::Arc;
    /// use engine_traits::{Cf, CompactionFilter, KvEngine, Verdict};
    /// use kv::{Engine, Snapshot, SnapshotContext};
    /// use txn_types::Key;
    ///
    /// fn remove_expired() -> CompactionFilter {
    ///     Box::new(|_key, value| match value {
    ///         b"expired" => Verdict::Remove,
    ///         _ => Verdict::Keep,
    ///     })
    /// }
    /// engine.filter_compactions(Cf::Default, Arc::new(remove_expired))?;
    ///
    /// stepper.block_on(kv::write(&engine, ctx.clone(), put(b"k", b"expired")))?;
    /// engine.kv_engine().compact_range(Cf::Default, None, None)?;
    ///
    /// let snapshot = stepper.block_on(engine.async_snapshot(SnapshotContext::new(ctx)))?;
    /// assert_eq!(snapshot.get(Cf::Default, &Key::from_raw(b"k"))?, None);
    /// # Ok::<(), kv::Error>(())
    /// ```
    pub fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
        space::filter_compactions(&self.inner.engine, cf, factory)
    }

    /// Sets the disk status. The engine does not check the disk itself.
    pub fn set_disk_status(&self, status: DiskStatus) {
        self.set_disk_budget(status, u64::MAX);
    }

    /// Sets the disk status, and the bytes that may be written before the caller should check the
    /// disk again. [`LocalEngine::disk_budget_used`] waits for that.
    pub fn set_disk_budget(&self, status: DiskStatus, budget: u64) {
        self.inner.disk.set(status, budget);
    }

    /// Waits until the budget from [`LocalEngine::set_disk_budget`] is used up. Only one task may
    /// wait at a time.
    pub async fn disk_budget_used(&self) {
        self.inner.disk.used_up().await;
    }

    /// Requests an asynchronous flush of the memtables. This shortens the WAL and lets tombstones
    /// be compacted with the data that they delete.
    pub fn flush_soon(&self) {
        self.inner.destroy.flush();
    }

    /// Returns the disk status that was set last.
    pub fn disk_status(&self) -> DiskStatus {
        self.inner.disk.status()
    }

    /// Sets the maximum size of one write, and the maximum bytes of all queued and in-flight
    /// writes. The latter is raised to the former if it is smaller.
    pub fn set_write_limits(&self, max_write_bytes: usize, max_pending_bytes: usize) {
        let limit = &self.inner.max_write_bytes;
        limit.store(max_write_bytes, Ordering::Relaxed);
        self.inner
            .queue
            .set_max_bytes(max_pending_bytes.max(max_write_bytes));
    }

    /// Returns the in-memory pessimistic locks.
    pub fn memory_locks(&self) -> &RegionLocks {
        &self.inner.memory_locks
    }

    /// Sets the memory limits of the in-memory locks.
    pub fn set_memory_lock_limits(&self, limits: LockTableLimits) {
        self.inner.lock_quota.set_limits(limits);
    }

    /// Returns statistics for metrics.
    pub fn stats(&self) -> LocalStats {
        let counters = &self.inner.counters;
        LocalStats {
            writes: counters.writes.load(Ordering::Relaxed),
            groups: counters.groups.load(Ordering::Relaxed),
            expired: counters.expired.load(Ordering::Relaxed),
            pending_bytes: self.inner.queue.pending_bytes(),
        }
    }

    /// A snapshot, if `check` finds that the region contains what will be read.
    fn snapshot_now(
        &self,
        ctx: &kvrpcpb::Context,
        (start_ts, flashback): (TimeStamp, bool),
        check: impl FnOnce(&metapb::Region) -> Result<()>,
    ) -> Result<RegionSnapshot<E::Snapshot>> {
        let Inner {
            engine,
            region,
            queue,
            bounds,
            memory_locks,
            ..
        } = &*self.inner;
        if queue.is_closed() {
            return Err(Error::Closed);
        }
        region.check_context(ctx)?;
        let state = &self.inner.flashback;
        let take = || (engine.snapshot(), state.start_ts());
        let (snapshot, flashback_start_ts) = state.read(start_ts, flashback, take)?;
        check(&region.region)?;
        Ok(RegionSnapshot::new(
            snapshot,
            bounds.clone(),
            region.term(),
            memory_locks.at(region.stamp()),
        )
        .with_flashback_start_ts(flashback_start_ts))
    }

    /// Runs all checks that can reject a write before it is queued. Returns its size.
    fn check_write(&self, ctx: &kvrpcpb::Context, data: &WriteData) -> Result<usize> {
        let Inner {
            region,
            disk,
            clock,
            max_write_bytes,
            ..
        } = &*self.inner;
        region.check_context(ctx)?;
        if data.term.is_some() && data.term != region.term() {
            return Err(region_error::stale_command().into());
        }
        self.inner.flashback.check_write(passage(data))?;
        check_modifies(&region.region, &data.modifies)?;
        disk.check(region.store_id, ctx.get_disk_full_opt(), &data.modifies)?;
        let bytes = data.size();
        if bytes > max_write_bytes.load(Ordering::Relaxed) {
            let region_id = region.region.get_id();
            return Err(region_error::raft_entry_too_large(region_id, bytes as u64).into());
        }
        if data
            .deadline
            .is_some_and(|deadline| deadline <= clock.now())
        {
            return Err(Error::DeadlineExceeded);
        }
        Ok(bytes)
    }

    fn start_write(
        &self,
        ctx: &kvrpcpb::Context,
        mut data: WriteData,
        subscribed: Subscribed,
    ) -> LocalWrite {
        let bytes = match self.check_write(ctx, &data) {
            Ok(bytes) => bytes,
            Err(error) => return LocalWrite::failed(error),
        };
        end_ranges(&self.inner.region.region, &mut data.modifies);
        if self
            .inner
            .memory_locks
            .unlock_unwritten(&self.inner.engine, &data.modifies)
        {
            return LocalWrite::done(subscribed);
        }
        self.inner.disk.count(bytes);
        let (result_tx, result_rx) = oneshot::channel();
        let passage = passage(&data);
        let WriteData {
            modifies, deadline, ..
        } = data;
        self.inner.queue.push(PendingWrite {
            memory_locks: self.inner.memory_locks.write_begins(&modifies),
            modifies,
            bytes,
            deadline,
            passage,
            change: None,
            watch: None,
            result_tx,
        });
        LocalWrite::waiting(result_rx, subscribed)
    }

    fn change_state(
        &self,
        ctx: &kvrpcpb::Context,
        change: Change,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let queued = self.inner.region.check_context(ctx).map(|()| {
            let (result_tx, result_rx) = oneshot::channel();
            self.inner.queue.push(PendingWrite {
                modifies: Vec::new(),
                bytes: 0,
                deadline: None,
                passage: Passage::Always,
                change: Some(change),
                watch: None,
                memory_locks: None,
                result_tx,
            });
            result_rx
        });
        async move { queued?.await.unwrap_or_else(|_| Err(stopped())) }
    }
}

/// Returns a function that deletes a range through the writer, like any other write.
fn delete_all(queue: Arc<Queue>, memory_locks: RegionLocks) -> DeleteAll {
    Box::new(move |start, end, watch| {
        let delete = |cf| Modify::DeleteRange(cf, start.clone(), end.clone());
        let modifies = Cf::DATA.map(delete).to_vec();
        let (result_tx, result_rx) = oneshot::channel();
        queue.push(PendingWrite {
            bytes: modifies.iter().map(Modify::size).sum(),
            memory_locks: memory_locks.write_begins(&modifies),
            modifies,
            deadline: None,
            passage: Passage::Always,
            change: None,
            watch,
            result_tx,
        });
        result_rx
            .map(|result| result.unwrap_or_else(|_| Err(stopped())))
            .boxed()
    })
}

fn passage(data: &WriteData) -> Passage {
    if data.flashback {
        Passage::Flashback
    } else {
        Passage::Ordinary
    }
}

impl<E: KvEngine> Engine for LocalEngine<E> {
    type Snap = RegionSnapshot<E::Snapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = Result<Self::Snap>> + Send + 'static + use<E> {
        let check = |region: &metapb::Region| check_ranges(region, &ctx.key_ranges);
        let at = (ctx.start_ts, ctx.flashback);
        future::ready(self.snapshot_now(&ctx.ctx, at, check))
    }

    fn memory_snapshot(
        &self,
        ctx: &kvrpcpb::Context,
        start_ts: TimeStamp,
        key: Option<&Key>,
    ) -> Option<Result<Self::Snap>> {
        let check = |region: &metapb::Region| match key {
            Some(key) => check_key(region, key.as_encoded()),
            None => Ok(()),
        };
        let snapshot = self.snapshot_now(ctx, (start_ts, false), check);
        Some(snapshot.map(RegionSnapshot::of_memory))
    }

    /// The only peer has always been the leader.
    fn leadership(
        &self,
        _ctx: &kvrpcpb::Context,
    ) -> impl Future<Output = Result<Option<Leadership>>> + Send + 'static + use<E> {
        future::ready(Ok(None))
    }

    fn async_write(
        &self,
        ctx: kvrpcpb::Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<E> {
        self.start_write(&ctx, data, subscribed)
    }

    fn prepare_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        assert!(!start_ts.is_zero(), "zero stands for no flashback");
        self.change_state(&ctx, Change::Begin(start_ts))
    }

    fn finish_flashback(
        &self,
        ctx: kvrpcpb::Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        self.change_state(&ctx, Change::Finish(start_ts))
    }

    /// There is one region, and it is never split.
    fn split_region(
        &self,
        ctx: kvrpcpb::Context,
        keys: Vec<Key>,
    ) -> impl Future<Output = Result<Vec<metapb::Region>>> + Send + 'static + use<E> {
        let check = |region: &metapb::Region| {
            let mut keys = keys.iter();
            keys.try_for_each(|key| check_key(region, key.as_encoded()))
        };
        let usable = self.snapshot_now(&ctx, (TimeStamp::zero(), false), check);
        future::ready(usable.map(|_| vec![self.current_region()]))
    }

    fn store_snapshot(&self, range: &KeyRange) -> (Self::Snap, PutWatch) {
        space::watched_snapshot(&self.inner.engine, range)
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let queued = self.inner.destroy.push(start, end, watch);
        async move { queued?.await.unwrap_or_else(|_| Err(stopped())) }
    }
}

/// The event stream of one write.
struct LocalWrite {
    ready: VecDeque<WriteEvent>,
    result_rx: Option<oneshot::Receiver<Result<()>>>,
    subscribed: Subscribed,
}

impl LocalWrite {
    fn failed(error: Error) -> Self {
        LocalWrite {
            ready: VecDeque::from([WriteEvent::Finished(Err(error))]),
            result_rx: None,
            subscribed: Subscribed::default(),
        }
    }

    fn done(subscribed: Subscribed) -> Self {
        let proposed = subscribed.proposed.then_some(WriteEvent::Proposed);
        let mut write = LocalWrite {
            ready: proposed.into_iter().collect(),
            result_rx: None,
            subscribed,
        };
        write.finish(Ok(()));
        write
    }

    fn waiting(mut result_rx: oneshot::Receiver<Result<()>>, subscribed: Subscribed) -> Self {
        let early = match result_rx.try_recv() {
            // A write that the queue rejected was never proposed.
            Ok(Some(Err(error))) => return LocalWrite::failed(error),
            // The writer was faster than this thread. The result arrives only once, so keep it.
            Ok(Some(Ok(()))) => Some(Ok(())),
            Ok(None) | Err(oneshot::Canceled) => None,
        };
        let mut write = LocalWrite {
            ready: subscribed
                .proposed
                .then_some(WriteEvent::Proposed)
                .into_iter()
                .collect(),
            result_rx: Some(result_rx),
            subscribed,
        };
        if let Some(result) = early {
            write.finish(result);
        }
        write
    }

    fn finish(&mut self, result: Result<()>) {
        self.result_rx = None;
        if result.is_ok() && self.subscribed.committed {
            self.ready.push_back(WriteEvent::Committed);
        }
        self.ready.push_back(WriteEvent::Finished(result));
    }
}

impl Stream for LocalWrite {
    type Item = WriteEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WriteEvent>> {
        if let Some(event) = self.ready.pop_front() {
            return Poll::Ready(Some(event));
        }
        let Some(result_rx) = &mut self.result_rx else {
            return Poll::Ready(None);
        };
        let result = match Pin::new(result_rx).poll(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(result)) => result,
            // The writer stopped while it held the write.
            Poll::Ready(Err(oneshot::Canceled)) => Err(stopped()),
        };
        self.finish(result);
        Poll::Ready(self.ready.pop_front())
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use futures::executor::block_on;

    use super::*;

    const EVERYTHING: Subscribed = Subscribed {
        proposed: true,
        committed: true,
    };

    fn events(result: Option<Result<()>>, before_the_stream: bool) -> Vec<String> {
        let (sender, receiver) = oneshot::channel();
        let mut sender = Some(sender);
        let mut send = || {
            if let (Some(sender), Some(result)) = (sender.take(), result.clone()) {
                sender.send(result).unwrap();
            }
        };
        if before_the_stream {
            send();
        }
        let write = LocalWrite::waiting(receiver, EVERYTHING);
        send();
        drop(sender);
        block_on(write.map(|event| format!("{event:?}")).collect())
    }

    #[test]
    fn result_that_arrives_before_the_first_poll_is_not_lost() {
        let expected = ["Proposed", "Committed", "Finished(Ok(()))"];
        assert_eq!(events(Some(Ok(())), true), expected);
        assert_eq!(events(Some(Ok(())), false), expected);
    }

    #[test]
    fn stopped_writer_leaves_the_result_undetermined() {
        let received = events(None, false);
        assert_eq!(received[0], "Proposed");
        assert!(received[1].contains("undetermined"), "{received:?}");
        assert_eq!(received.len(), 2);
    }
}
