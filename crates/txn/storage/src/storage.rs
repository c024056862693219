//! [`Storage`], the facade through which a server or an embedding program reads and writes.
//!
//! Work that is slow or needs disk I/O runs on the two injected pools; the rest runs inline, where
//! the caller polls the future. Dropping a future cancels a read that has not started, but never a
//! write.
//! Must never: implement transaction rules; they belong to the commands and the readers.

use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;

use api_version::{CommandKind, KvFormat};
use concurrency_manager::ConcurrencyManager;
use engine_traits::Cf;
use futures::future::{Either, ready};
use kv::{Engine, SnapshotContext};
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use runtime::Runtime;
use runtime::quota::Quota;
use tracker::TrackerHandle;
use txn_types::{Key, KeyRange, TimeStamp, reserved};
use yatp::Pool;

use crate::api::check_txn_range;
use crate::deadline::Deadline;
use crate::flow_control::FlowControl;
use crate::limits::{Limits, ReadBudget, check_key_range, invalid_range};
use crate::memory::MemoryQuota;
use crate::range_deletion::{KeyKind, Layout, RangeDeletion};
use crate::raw::CausalTs;
use crate::read_pool::{ReadPool, ReadTicket};
use crate::txn::command::TxnCommand;
use crate::txn::ingest_gate::IngestGate;
use crate::txn::scheduler::{Scheduler, SchedulerParts};
use crate::{Config, Result};

/// Percolator transactions and RawKV over one engine. Clones share their state.
///
/// `E` is the [`Engine`] that provides snapshots and applies writes, `L` the [`LockManager`] that
/// detects deadlocks, and `F` the [`KvFormat`] of the store's API version.
///
/// Most methods take a request context `ctx`, which names the region, its epoch and the peer, and
/// carries the API version, priority and deadline. `tracker` receives the execution details of the
/// request; pass `TrackerHandle::default()` to ignore them.
///
/// # Errors
///
/// Besides the errors that each method lists, reads and writes have these variants of
/// [`Error`](crate::Error) in common:
///
/// - `Kv`: a region error, such as `NotLeader` or `EpochNotMatch`, or an engine failure. After the
///   region error `UndeterminedResult` a write may or may not have been applied.
/// - `ApiVersion`: the API version or key mode of the request does not match `F`.
/// - `SchedTooBusy`, `MemoryQuotaExceeded`, `ReadPoolBusy` (reads) and `FlowControl` (writes): the
///   store is overloaded. Back off and retry.
/// - `WriteTooLarge` (writes): the request exceeds `max-write-size` or the whole memory quota.
/// - `DeadlineExceeded`: `max_execution_duration_ms` of `ctx` has passed.
/// - `Closed`: the store is shutting down.
///
/// # Examples
///
/// A two-phase commit on the in-memory engine. A deterministic `Stepper` runs the tasks here;
/// `examples/embedded_transactions.rs` uses threads and RocksDB. The examples of the methods and
/// commands run on the same `stepper`, `storage` and `ctx`. In them, `store.get(key, ts)` and
/// `store.prewrite(key, value, start_ts)` abbreviate the requests below.
///
/// ```
/// use std::sync::Arc;
///
/// use api_version::ApiV1;
/// use concurrency_manager::ConcurrencyManager;
/// use engine_mem::MemEngine;
/// use kv::{LocalEngine, LocalRegion};
/// use kvproto_core::kvrpcpb::{CommitRequest, Mutation, Op, PrewriteRequest};
/// use lock_manager::NoDetector;
/// use runtime::Stepper;
/// use storage::{Commit, Config, Error, GetCommand, Prewrite, Storage};
/// use tracker::TrackerHandle;
/// use txn_types::{Key, TimeStamp};
///
/// let stepper = Stepper::new(1);
/// let runtime = stepper.runtime();
/// let region = LocalRegion::all_keys(2, 1, 3);
/// let ctx = region.context();
/// let engine = LocalEngine::new(
///     MemEngine::new(),
///     region,
///     &runtime,
///     kv::Config::default(),
///     Arc::new(|reason: &str| panic!("the engine failed: {reason}")),
/// );
/// let pool = |name: &str| yatp::Builder::new(name).threads(2).build_stepped(&stepper);
/// let storage: Storage<_, _, ApiV1> = Storage::new(
///     engine,
///     NoDetector,
///     ConcurrencyManager::new(TimeStamp::zero()),
///     &runtime,
///     pool("read"),
///     pool("sched"),
///     &Config::default(),
/// );
/// let tracker = TrackerHandle::default;
/// let get = |ts: u64| {
///     let get = GetCommand::new(ctx.clone(), Key::from_raw(b"k"), TimeStamp::new(ts), tracker());
///     stepper.block_on(storage.get(get))
/// };
///
/// // Prewrite at start_ts 10.
/// let mut mutation = Mutation::default();
/// mutation.set_op(Op::Put);
/// mutation.set_key(b"k".to_vec());
/// mutation.set_value(b"v".to_vec());
/// let mut prewrite = PrewriteRequest::default();
/// prewrite.set_context(ctx.clone());
/// prewrite.set_start_version(10);
/// prewrite.set_primary_lock(b"k".to_vec());
/// prewrite.set_lock_ttl(3000);
/// prewrite.mut_mutations().push(mutation);
/// let prewrite = Prewrite::try_from(prewrite)?;
/// let prewritten = stepper.block_on(storage.sched_txn_command(prewrite, tracker()))?;
/// assert!(prewritten.locks.is_empty());
///
/// // The lock blocks later reads until the transaction commits.
/// assert!(matches!(get(15), Err(Error::Mvcc(error)) if error.is_key_locked()));
///
/// // Commit at commit_ts 20.
/// let mut commit = CommitRequest::default();
/// commit.set_context(ctx.clone());
/// commit.set_start_version(10);
/// commit.set_commit_version(20);
/// commit.mut_keys().push(b"k".to_vec());
/// stepper.block_on(storage.sched_txn_command(Commit::try_from(commit)?, tracker()))?;
///
/// assert_eq!(get(15)?, None);
/// assert_eq!(get(20)?.map(|entry| entry.value), Some(b"v".to_vec()));
/// # Ok::<(), Error>(())
/// ```
pub struct Storage<E, L, F> {
    pub(crate) engine: E,
    pub(crate) concurrency_manager: ConcurrencyManager,
    pub(crate) scheduler: Scheduler<E, L>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) reads: ReadPool,
    pub(crate) memory: MemoryQuota,
    flow: FlowControl,
    runtime: Arc<Runtime>,
    format: PhantomData<F>,
}

impl<E: Clone, L, F> Clone for Storage<E, L, F> {
    fn clone(&self) -> Self {
        Self {
            engine: self.engine.clone(),
            concurrency_manager: self.concurrency_manager.clone(),
            scheduler: self.scheduler.clone(),
            limits: Arc::clone(&self.limits),
            reads: self.reads.clone(),
            memory: self.memory.clone(),
            flow: self.flow.clone(),
            runtime: Arc::clone(&self.runtime),
            format: PhantomData,
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Creates a storage over `engine`.
    ///
    /// Reads run on `read_pool` and write commands on `sched_pool`. `runtime` provides the clock
    /// and the timers. `config` must have passed [`Config::validate`]. An API V2 store also needs
    /// [`Storage::with_causal_ts`].
    pub fn new(
        engine: E,
        lock_manager: L,
        concurrency_manager: ConcurrencyManager,
        runtime: &Runtime,
        read_pool: Pool,
        sched_pool: Pool,
        config: &Config,
    ) -> Self {
        let memory = MemoryQuota::new(config.memory_quota_bytes());
        let flow = FlowControl::new(config, runtime);
        let parts = SchedulerParts {
            engine: engine.clone(),
            lock_manager,
            concurrency_manager: concurrency_manager.clone(),
            pool: sched_pool,
            runtime: runtime.clone(),
            memory: memory.clone(),
            flow: flow.clone(),
        };
        Self {
            engine,
            concurrency_manager,
            scheduler: Scheduler::new(parts, config),
            limits: Arc::new(Limits::new(config)),
            reads: ReadPool::new(read_pool, config, runtime, memory.clone()),
            memory,
            flow,
            runtime: Arc::new(runtime.clone()),
            format: PhantomData,
        }
    }

    /// Sets the source of the versions of raw keys. Only an API V2 store needs one; without it, its
    /// raw writes fail with `MaxTimestampNotSynced`.
    #[must_use]
    pub fn with_causal_ts(self, causal_ts: CausalTs) -> Self {
        self.scheduler.set_causal_ts(causal_ts);
        self
    }

    /// Counts the requests in `quota`, a part of the process's memory, instead of in a quota of the
    /// storage's own.
    ///
    /// # Panics
    /// If the storage has already served a request or has been reconfigured.
    #[must_use]
    pub fn with_memory_quota(self, quota: Quota) -> Self {
        self.memory.attach(quota);
        self
    }

    /// Runs the reads of background jobs at low priority, and within `limits`.
    #[must_use]
    pub fn with_background_limits(mut self, limits: resource_control::BackgroundLimits) -> Self {
        self.reads.background = Some(limits);
        self
    }

    /// Applies a validated `[pessimistic-txn]` configuration. It may be called at any time.
    pub fn set_pessimistic_txn(&self, config: &lock_manager::Config) {
        self.scheduler.reconfigure_waits(config);
    }

    /// Returns the current lock waits of this store with their wait times, truncated to
    /// `max-read-size`.
    pub fn lock_wait_info(&self) -> Vec<kvproto_core::deadlock::WaitForEntry> {
        self.scheduler.lock_wait_info(self.limits.max_read_size())
    }

    /// Applies the settings that can change online: the memory quota, the pending write threshold,
    /// the read queue limit, the size limits of keys, writes and reads, async apply of prewrites,
    /// and the flow control thresholds. `config` must have passed [`Config::validate`].
    pub fn reconfigure(&self, config: &Config) {
        self.limits.reconfigure(config);
        self.memory.set_capacity(config.memory_quota_bytes());
        self.flow.reconfigure(config);
        self.scheduler.reconfigure(config);
        self.reads.reconfigure(config);
    }

    /// Returns the concurrency manager, which holds `max_ts`, the memory locks and the GC safe
    /// point.
    pub fn concurrency_manager(&self) -> &ConcurrencyManager {
        &self.concurrency_manager
    }

    /// Returns the underlying engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Returns a handle that starts transaction commands in the scheduler pool, never inline. Use
    /// it on a thread with so many requests that inline commands would delay the next ones.
    #[must_use]
    pub fn in_pool(mut self) -> Self {
        self.scheduler = self.scheduler.in_pool();
        self
    }

    /// Returns the scheduler of write commands, to inspect its load.
    pub fn scheduler(&self) -> &Scheduler<E, L> {
        &self.scheduler
    }

    /// Returns the flow controller. It throttles writes only while [`FlowControl::watch`] is
    /// running.
    pub fn flow_control(&self) -> &FlowControl {
        &self.flow
    }

    /// Returns the memory quota for in-flight requests.
    pub fn memory_quota(&self) -> &MemoryQuota {
        &self.memory
    }

    /// Returns the memory that the result of one read may take.
    pub fn max_read_size(&self) -> usize {
        self.limits.max_read_size()
    }

    /// Returns the gate that every SST ingest into this store must pass.
    pub fn ingest_gate(&self) -> &IngestGate {
        self.scheduler.ingest_gate()
    }

    /// Returns the runtime that it was created with.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Runs a transaction command, such as [`Prewrite`](crate::Prewrite) or
    /// [`Commit`](crate::Commit), and returns its output.
    ///
    /// Build the command from its kvproto request with `TryFrom`. A command that has started runs
    /// to completion even if the future is dropped. A small command runs inline and holds latches
    /// between polls, so the caller must either poll the future when it is woken, or drop it. See
    /// [`Storage`] for an example.
    ///
    /// # Errors
    ///
    /// - `Mvcc` for the errors of the transaction protocol, such as `WriteConflict`, `KeyIsLocked`,
    ///   `AlreadyExist`, `TxnLockNotFound` and `Deadlock`. A prewrite or flush returns the locks
    ///   that block it in its output instead.
    /// - `KeyTooLarge`, `ValueTooLarge` or `ReadTooLarge` if a size limit is exceeded.
    /// - `BelowSafePoint` if a transaction that started below the GC safe point tries to lock keys.
    /// - `InvalidMaxTsUpdate` if a timestamp of the request exceeds the `max_ts` limit.
    /// - `MaxTimestampNotSynced` if an async commit or 1PC prewrite reaches a new leader that fails
    ///   to sync `max_ts` in time.
    /// - The [common errors](Storage#errors) of writes.
    pub fn sched_txn_command<C: TxnCommand>(
        &self,
        command: C,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<C::Output>> + Send + 'static + use<E, L, F, C> {
        match command.check_api(F::TAG) {
            Ok(()) => Either::Left(command.run(&self.scheduler, tracker)),
            Err(error) => Either::Right(ready(Err(error))),
        }
    }

    /// Deletes every version, lock and write record in `[start, end)`, ignoring in-flight
    /// transactions. Raw keys stay. The bounds are encoded user keys. Nothing happens until the
    /// future is polled.
    ///
    /// With `notify_only`, it only checks that the region would accept the request, and deletes
    /// nothing.
    ///
    /// # Errors
    ///
    /// - `InvalidRange` if `end` is empty or less than `start`.
    /// - `InvalidRequest` if raw and transactional keys alternate too often for one write.
    /// - `KeyTooLarge` if a bound exceeds `max-key-size`.
    /// - The [common errors](Storage#errors) of writes.
    ///
    /// # Examples
    ///
    /// A transaction has committed `a = 1` and `b = 2` at timestamp 20.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"a", b"1", 20)?;
    /// # store.put(b"b", b"2", 20)?;
    /// use txn_types::Key;
    ///
    /// let start = Key::from_raw(b"a");
    /// let end = Key::from_raw(b"b");
    /// stepper.block_on(storage.delete_range(ctx.clone(), start, end, false, tracker()))?;
    ///
    /// assert_eq!(store.get(b"a", 30)?, None);
    /// assert_eq!(store.get(b"b", 30)?, Some(b"2".to_vec()));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn delete_range(
        &self,
        ctx: Context,
        start: Key,
        end: Key,
        notify_only: bool,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, F> {
        let this = self.clone();
        async move {
            this.check_delete_range(&ctx, &start, &end)?;
            if start == end {
                return Ok(());
            }

            let deletion = RangeDeletion {
                kind: KeyKind::Transactional,
                layout: Layout::of(F::TAG),
                ranges: transactional_ranges(&start, &end),
            };
            if notify_only || deletion.ranges.is_empty() {
                let deadline = Deadline::of(&ctx, this.scheduler.clock());
                let view = SnapshotContext::new(ctx);
                return this.scheduler.snapshot(view, &deadline).await.map(drop);
            }
            this.scheduler
                .run_range_deletion(ctx, deletion, &[], tracker)
                .await
        }
    }

    fn check_delete_range(&self, ctx: &Context, start: &Key, end: &Key) -> Result<()> {
        // Under API V2 the deletion does not inspect the data, so it would also delete keys of
        // another key mode or keyspace in the range.
        check_txn_range(
            F::TAG,
            ctx,
            CommandKind::DeleteRange,
            Some(start),
            Some(end),
        )?;
        self.limits.check_bound(start)?;
        self.limits.check_bound(end)?;
        if end.is_encoded_from(b"") {
            // An empty end would delete everything up to the end of the region, so require it.
            let reason = "the end must not be empty";
            let start = start.to_raw().unwrap_or_default();
            return Err(invalid_range(&start, b"", reason));
        }
        check_key_range(start, Some(end))
    }

    /// Admits a read at `ts` whose request has `bytes` of keys. Call it before allocating anything
    /// for the read.
    pub(crate) fn admit_read(
        &self,
        kind: &'static str,
        ctx: &Context,
        ts: TimeStamp,
        bytes: usize,
    ) -> Result<ReadTicket> {
        self.reads.admit(kind, ctx, ts, bytes, 1)
    }

    /// Admits a scan that may read `keys` keys.
    pub(crate) fn admit_scan(
        &self,
        kind: &'static str,
        ctx: &Context,
        ts: TimeStamp,
        bytes: usize,
        keys: usize,
    ) -> Result<ReadTicket> {
        self.reads.admit(kind, ctx, ts, bytes, keys)
    }

    /// Runs a read on the read pool, if it was admitted.
    pub(crate) fn spawn_read<T, Fut>(
        &self,
        ticket: Result<ReadTicket>,
        tracker: &TrackerHandle,
        work: Fut,
    ) -> impl Future<Output = Result<T>> + Send + 'static + use<E, L, F, T, Fut>
    where
        T: Send + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        self.reads.run(ticket, tracker, work)
    }

    /// Returns a budget for the result of one read.
    pub(crate) fn read_budget(&self) -> ReadBudget {
        ReadBudget::new(&self.limits, &self.memory)
    }
}

/// Returns the stored ranges of `[start, end)` in each column family, without the reserved keys.
fn transactional_ranges(start: &Key, end: &Key) -> Vec<(Cf, KeyRange)> {
    // An empty start is a key here, which has an encoding like any other.
    let encode = |part: &KeyRange| KeyRange {
        start: Key::from_raw(&part.start).into_encoded(),
        end: Key::from_raw(&part.end).into_encoded(),
    };

    let parts: Vec<KeyRange> = match (start.to_raw(), end.to_raw()) {
        (Ok(user_start), Ok(user_end)) => {
            reserved::parts_around(KeyRange::new(&user_start, &user_end))
                .iter()
                .map(encode)
                .collect()
        }
        _ => vec![KeyRange::new(start.as_encoded(), end.as_encoded())],
    };

    parts
        .iter()
        .flat_map(|part| [Cf::Lock, Cf::Write, Cf::Default].map(|cf| (cf, part.clone())))
        .collect()
}
