//! The transaction scheduler, which runs write commands: admission, latches, snapshot, processing,
//! write, response.
//!
//! 1. *Admission* runs on the caller's thread. A command is rejected above the pending write
//!    threshold or the memory quota, so nothing queues without bound. Commands that finish
//!    transactions have their own limits. A command that flow control throttles waits first, before
//!    it takes any latch.
//! 2. The rest is one task, which owns the command (`execute.rs`). A large command runs in the
//!    scheduler pool from the start. A small command or a blind write runs inline, where its caller
//!    polls it, and moves to the pool if it needs disk I/O or its caller drops it
//!    (`inline_task.rs`). So the task always runs to completion: no latch is lost, and no command
//!    is half executed.
//! 3. The snapshot is taken after all latches are held, so the command sees every earlier write of
//!    its keys. The write carries the term of the snapshot. A range deletion takes no latches: see
//!    `range_deletions.rs`.
//! 4. Latches are released when the write has finished, and only then is the response sent: a
//!    client that sees the response also sees the write, and so does the next command on the same
//!    key. Latches are never released if the outcome of the write is unknown (`latch_guard.rs`).
//! 5. The deadline is checked before and during the latch wait, before processing and before the
//!    write. After the latch wait the scheduler also checks that the command is likely to finish in
//!    time. Once the write is submitted, its real outcome is reported, however late; only the
//!    engine may still reject a write that it has not started.
//!
//! Must never: hold a lock across an await, read a clock other than the injected one, or turn an
//! unknown write outcome into a definite one.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use concurrency_manager::ConcurrencyManager;
use futures::future::{Either, ready};
use kv::{Engine, Modify};
use kvproto_core::kvrpcpb::{CommandPri, Context};
use lock_manager::LockManager;
use runtime::{Clock, Runtime};
use tracker::TrackerHandle;
use yatp::{MeanTime, Pool, Priority, TaskOptions};

use super::admission::{Admission, PendingBytes, Weight, gauge};
use super::command::{Stamp, WriteCommand};
use super::early_response::Early;
use super::execute::{RunningCommand, execute, execute_blind, execute_range_deletion};
use super::ingest_gate::IngestGate;
use super::inline_task::{InlineTask, Place, Pooled, in_pool};
use super::large_txns::LargeTxns;
use super::latch::Latches;
use super::latch_guard::Waker;
use super::lock_waits::LockWaits;
use super::range_deletions::RangeDeletions;
use super::status_cache::TxnStatusCache;
use crate::deadline::Deadline;
use crate::flow_control::{self, FlowControl, Hold};
use crate::limits::Limits;
use crate::memory::MemoryQuota;
use crate::range_deletion::RangeDeletion;
use crate::raw::CausalTs;
use crate::{Config, Error, Result, metrics};

/// A command within these limits is tried inline, where it delays other requests of the same thread
/// by a few microseconds.
const INLINE_KEYS_MAX: usize = 16;
const INLINE_BYTES_MAX: usize = 4096;

/// Whether a command is small enough to be tried inline.
pub(super) fn is_small(weight: Weight) -> bool {
    weight.keys <= INLINE_KEYS_MAX && weight.bytes <= INLINE_BYTES_MAX
}

/// A started task, in the pool or inline.
pub(super) type Started<Fut, T> = Either<Pooled<T>, InlineTask<Fut, T>>;

/// Approximate memory that a series holds between two of its commands: one batch of locks.
const SERIES_BYTES: usize = 32 * 1024;

/// The state shared by all clones of a scheduler.
pub(super) struct Shared<E, L> {
    pub(super) engine: E,
    pub(super) lock_manager: L,
    pub(super) concurrency_manager: ConcurrencyManager,
    pub(super) pool: Pool,
    pub(super) clock: Clock,
    pub(super) latches: Arc<Latches<Waker>>,
    pub(super) range_deletions: RangeDeletions,
    pub(super) ingest_gate: IngestGate,
    /// Requests that wait for locks.
    pub(super) waits: LockWaits,
    pub(super) txn_status: TxnStatusCache,
    large_txns: LargeTxns,
    /// Whether async commit and 1PC prewrites respond once their writes are committed.
    async_apply_prewrite: AtomicBool,
    /// The source of raw key versions; set only in API V2.
    pub(super) causal_ts: OnceLock<CausalTs>,
    next_id: AtomicU64,
    pending_bytes: PendingBytes,
    pending_bytes_limit: AtomicUsize,
    pub(super) memory: MemoryQuota,
    flow: FlowControl,
    /// Mean service time of commands, from acquiring their latches to completion.
    pub(super) service: MeanTime,
    pub(super) limits: Limits,
}

/// Runs the write commands of one store. Clones share everything except whether commands may run
/// inline.
pub struct Scheduler<E, L> {
    pub(super) shared: Arc<Shared<E, L>>,
    /// Whether small commands are tried inline.
    inline: bool,
}

impl<E, L> Clone for Scheduler<E, L> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            inline: self.inline,
        }
    }
}

/// The dependencies of a [`Scheduler`].
pub(crate) struct SchedulerParts<E, L> {
    /// Provides snapshots and applies writes.
    pub(crate) engine: E,
    /// Receives lock waits for deadlock detection.
    pub(crate) lock_manager: L,
    /// Holds the store's `max_ts` and memory locks.
    pub(crate) concurrency_manager: ConcurrencyManager,
    /// The thread pool for commands.
    pub(crate) pool: Pool,
    /// Provides the clock, the timers and the task spawner.
    pub(crate) runtime: Runtime,
    /// The memory quota for in-flight requests.
    pub(crate) memory: MemoryQuota,
    /// Throttles writes while flushes or compactions are behind.
    pub(crate) flow: FlowControl,
}

impl<E: Engine, L: LockManager> Scheduler<E, L> {
    /// Creates a scheduler from `parts` and a validated `config`.
    pub(crate) fn new(parts: SchedulerParts<E, L>, config: &Config) -> Self {
        let Runtime {
            clock,
            timer,
            spawner,
            ..
        } = parts.runtime;
        let waits = LockWaits::new(&lock_manager::Config::default(), timer, spawner);
        let this = Self::over(Arc::new(Shared {
            engine: parts.engine,
            lock_manager: parts.lock_manager,
            concurrency_manager: parts.concurrency_manager,
            pool: parts.pool,
            txn_status: TxnStatusCache::new(clock.clone()),
            large_txns: LargeTxns::new(clock.clone()),
            async_apply_prewrite: AtomicBool::new(config.enable_async_apply_prewrite),
            clock,
            waits,
            latches: Arc::new(Latches::new(config.scheduler_concurrency)),
            range_deletions: RangeDeletions::default(),
            ingest_gate: IngestGate::default(),
            causal_ts: OnceLock::new(),
            next_id: AtomicU64::new(0),
            pending_bytes: PendingBytes::default(),
            pending_bytes_limit: AtomicUsize::new(config.pending_write_bytes()),
            memory: parts.memory,
            flow: parts.flow,
            service: MeanTime::default(),
            limits: Limits::new(config),
        }));
        let listener: Weak<Shared<E, L>> = Arc::downgrade(&this.shared);
        this.shared.lock_manager.listen(listener);
        this
    }

    /// Creates another handle on the shared state.
    pub(super) fn over(shared: Arc<Shared<E, L>>) -> Self {
        Self {
            shared,
            inline: true,
        }
    }

    /// Returns a handle that starts every command in the pool.
    pub(crate) fn in_pool(mut self) -> Self {
        self.inline = false;
        self
    }

    /// Returns where a command of this weight starts.
    pub(super) fn place_of(&self, weight: Weight) -> Place {
        if self.inline && is_small(weight) {
            Place::inline()
        } else {
            Place::pool()
        }
    }

    /// Applies the size limits, the pending write threshold and the async apply setting.
    pub(crate) fn reconfigure(&self, config: &Config) {
        self.shared.limits.reconfigure(config);
        let limit = &self.shared.pending_bytes_limit;
        limit.store(config.pending_write_bytes(), Ordering::Relaxed);
        let early = &self.shared.async_apply_prewrite;
        early.store(config.enable_async_apply_prewrite, Ordering::Relaxed);
    }

    /// Applies the `[pessimistic-txn]` configuration.
    pub(crate) fn reconfigure_waits(&self, config: &lock_manager::Config) {
        self.shared.waits.reconfigure(config);
    }

    /// Returns a new latch owner id.
    pub(super) fn next_id(&self) -> u64 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the bytes of commands that are admitted and not finished.
    pub fn pending_bytes(&self) -> usize {
        self.shared.pending_bytes.total()
    }

    /// Returns the number of requests that wait for locks.
    pub fn lock_waiters(&self) -> usize {
        self.shared.waits.waiters()
    }

    /// Returns the number of latch slots that are currently owned.
    pub fn latches_in_use(&self) -> usize {
        self.shared.latches.slots_in_use()
    }

    /// The engine under the commands.
    pub(crate) fn engine(&self) -> &E {
        &self.shared.engine
    }

    /// The clock of deadlines.
    pub(crate) fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// Returns the broadcast statuses of large transactions.
    pub(crate) fn large_txns(&self) -> &LargeTxns {
        &self.shared.large_txns
    }

    /// Sets the source of raw key versions. Only the first call has an effect.
    pub(crate) fn set_causal_ts(&self, causal_ts: CausalTs) {
        // A second source could return timestamps below those of the first.
        let _ = self.shared.causal_ts.set(causal_ts);
    }

    pub(crate) fn ingest_gate(&self) -> &IngestGate {
        &self.shared.ingest_gate
    }

    /// Makes future raw key versions larger than all existing ones.
    pub(crate) fn flush_causal_ts(&self) {
        if let Some(causal_ts) = self.shared.causal_ts.get() {
            causal_ts.flush();
        }
    }

    /// Runs a write command and returns its output. The errors are those of
    /// [`Storage::sched_txn_command`](crate::Storage::sched_txn_command), which also checks the API
    /// version.
    pub(crate) fn run<C: WriteCommand>(
        &self,
        command: C,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<C::Output>> + Send + 'static + use<E, L, C> {
        let deadline = Deadline::of(command.context(), &self.shared.clock);
        self.run_until(deadline, command, tracker)
    }

    /// Runs a command of a series, which has one deadline for all.
    pub(crate) fn run_until<C: WriteCommand>(
        &self,
        deadline: Deadline,
        command: C,
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<C::Output>> + Send + 'static + use<E, L, C> {
        let async_apply = self.shared.async_apply_prewrite.load(Ordering::Relaxed);
        let (early, early_response) = Early::new(&command, async_apply);

        let started = self.start_command(command, deadline, early, tracker);
        early_response.or(started)
    }

    /// Admits a command and starts its task, which returns the output unless `early` has sent it.
    fn start_command<C: WriteCommand>(
        &self,
        command: C,
        deadline: Deadline,
        early: Early<C::Output>,
        tracker: TrackerHandle,
    ) -> Result<impl Future<Output = Result<Option<C::Output>>> + Send + 'static + use<E, L, C>>
    {
        command.validate(&self.shared.limits)?;
        self.check_leader(command.context())?;

        let weight = Weight {
            keys: command.keys().len(),
            bytes: command.write_bytes(),
        };
        let place = if command.flashback() {
            Place::pool()
        } else {
            self.place_of(weight)
        };
        let options = task_options(command.context(), command.task_id());
        self.check_wait(C::KIND, options, &place, &deadline)?;

        let ctx = command.context().clone();
        let running = RunningCommand::new(self, C::KIND, ctx, deadline, tracker, place.clone());
        let admission = self.admit_held(C::KIND, weight, &deadline)?;

        let task = admission.cover(C::KIND, execute(command, early, running));
        self.start(task, flow_control::order(C::KIND, options), place)
    }

    /// Runs a blind write under the latches of `keys`, with a version if `stamp` requires one. It
    /// starts on the first poll, or when the future is dropped.
    pub(crate) fn run_blind(
        &self,
        kind: &'static str,
        ctx: Context,
        modifies: Vec<Modify>,
        stamp: Stamp,
        keys: &[&[u8]],
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let weight = Weight::of(&modifies);
        let latch_set = self.shared.latches.set_for(keys.iter().copied());

        // A blind write reads no file, so it runs inline whatever its size.
        self.start_inline(kind, ctx, weight, tracker, move |running| {
            execute_blind(modifies, stamp, latch_set, running)
        })
    }

    /// Runs a range deletion under the latches of `keys`. It starts like a blind write.
    pub(crate) fn run_range_deletion(
        &self,
        ctx: Context,
        deletion: RangeDeletion,
        keys: &[&[u8]],
        tracker: TrackerHandle,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L> {
        let weight = Weight::of(&deletion.tombstones());
        let latch_set = self.shared.latches.set_for(keys.iter().copied());

        self.start_inline(deletion.label(), ctx, weight, tracker, move |running| {
            execute_range_deletion(deletion, latch_set, running)
        })
    }

    /// Admits a write that is no [`WriteCommand`], and starts its task where the caller polls it.
    fn start_inline<Execute, Fut>(
        &self,
        kind: &'static str,
        ctx: Context,
        weight: Weight,
        tracker: TrackerHandle,
        execute: Execute,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E, L, Execute, Fut>
    where
        Execute: FnOnce(Box<RunningCommand<E, L>>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<()>> + Send + 'static,
    {
        let options = task_options(&ctx, 0);
        let deadline = Deadline::of(&ctx, &self.shared.clock);

        let is_leader = self.check_leader(&ctx);
        let admission = match is_leader.and_then(|()| self.admit_held(kind, weight, &deadline)) {
            Ok(admission) => admission,
            Err(error) => return Either::Left(ready(Err(error))),
        };

        let place = Place::inline();
        let running = RunningCommand::new(self, kind, ctx, deadline, tracker, place.clone());

        let task = admission.cover(kind, execute(running));
        let pool = self.shared.pool.clone();
        Either::Right(InlineTask::new(task, pool, options, place))
    }

    /// Runs a series of commands as one task, admitted like a command: it counts `SERIES_BYTES`
    /// beside what its commands count themselves.
    pub(crate) fn run_series<T, Fut>(
        &self,
        kind: &'static str,
        ctx: &Context,
        work: Fut,
    ) -> impl Future<Output = Result<T>> + Send + 'static + use<E, L, T, Fut>
    where
        T: Send + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        let options = flow_control::order(kind, task_options(ctx, 0));
        let deadline = Deadline::of(ctx, &self.shared.clock);
        let weight = Weight {
            keys: 0,
            bytes: SERIES_BYTES,
        };
        let admitted = self.admit_held(kind, weight, &deadline);
        let started = admitted.and_then(|admission| {
            // Its steps report the outcomes of their own writes; the series can be retried whatever
            // they were.
            let task = admission.cover(kind, work);
            in_pool(&self.shared.pool, options, Place::pool(), task)
        });
        async move { started?.await }
    }

    /// Counts a command as pending, or rejects it.
    fn admit(&self, kind: &'static str, weight: Weight) -> Result<Admission> {
        let size = weight.memory();
        let limit = self.shared.memory.capacity();
        if size > limit {
            // It can never fit, so the error must not be retryable.
            return Err(Error::WriteTooLarge { size, limit });
        }
        metrics::COMMANDS.add([kind], 1);

        // From here on, dropping `admission` takes the command out of the counts again.
        let bytes = weight.bytes;
        let pending_bytes = self.shared.pending_bytes.counter_for(kind);
        let before = pending_bytes.fetch_add(bytes, Ordering::AcqRel);
        metrics::WRITING_BYTES.add(gauge(bytes));
        metrics::CONTEXT_TOTAL.inc();
        let mut admission = Admission {
            pending_bytes: Arc::clone(pending_bytes),
            bytes,
            memory: None,
            hold: Hold::default(),
        };

        // Compare before adding this command, so that one that exceeds the limit by itself can
        // still run.
        let memory = if before >= self.shared.pending_bytes_limit.load(Ordering::Relaxed) {
            Err(Error::SchedTooBusy)
        } else if flow_control::ends_transaction(kind) {
            self.shared.memory.take_to_end(size)
        } else {
            self.shared.memory.take(size)
        };

        match memory {
            Ok(memory) => {
                admission.memory = Some(memory);
                Ok(admission)
            }
            Err(error) => {
                metrics::TOO_BUSY_TOTAL.with_label_values(&[kind]).inc();
                Err(error)
            }
        }
    }

    /// Rejects a command that starts a transaction if it would wait for the pool for more than half
    /// of its deadline: the client has more requests to send, and one late response wastes the
    /// others. Commands that finish transactions run before those that wait.
    pub(super) fn check_wait(
        &self,
        kind: &'static str,
        options: TaskOptions,
        place: &Place,
        deadline: &Deadline,
    ) -> Result<()> {
        if !place.is_pool() || deadline.at().is_none() || flow_control::ends_transaction(kind) {
            return Ok(());
        }

        let wait = self.shared.pool.estimated_wait(&options);
        let usual = self.shared.service.mean();
        if wait.is_zero() || !deadline.passes_within(2 * wait + usual, &self.shared.clock) {
            return Ok(());
        }

        metrics::TOO_BUSY_TOTAL.with_label_values(&[kind]).inc();
        Err(Error::FlowControl {
            reason: "the estimated wait is too long for the deadline",
            backoff: wait,
        })
    }

    /// Admits a command and reserves its bytes with flow control.
    pub(super) fn admit_held(
        &self,
        kind: &'static str,
        weight: Weight,
        deadline: &Deadline,
    ) -> Result<Admission> {
        let mut admission = self.admit(kind, weight)?;

        let count_rejected = |_: &Error| metrics::TOO_BUSY_TOTAL.with_label_values(&[kind]).inc();
        let hold = self.shared.flow.reserve(kind, weight.bytes, deadline);
        admission.hold = hold.inspect_err(count_rejected)?;
        Ok(admission)
    }

    /// Starts `task` in the pool or inline, according to `place`.
    pub(super) fn start<T, Fut>(
        &self,
        task: Fut,
        options: TaskOptions,
        place: Place,
    ) -> Result<Started<Fut, T>>
    where
        T: Send + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        let pool = &self.shared.pool;
        if place.is_pool() {
            return Ok(Either::Left(in_pool(pool, options, place, task)?));
        }

        let inline_task = InlineTask::new(task, pool.clone(), options, place);
        Ok(Either::Right(inline_task))
    }
}

/// Pool options of a request.
pub(crate) fn task_options(ctx: &Context, task_id: u64) -> TaskOptions {
    let priority = match ctx.get_priority() {
        CommandPri::High => Priority::High,
        // TiDB sends 1, 8 or 16 for a resource group of low, medium or high priority.
        CommandPri::Normal => match ctx.get_resource_control_context().override_priority {
            1..=6 => Priority::Low,
            0 | 7..=10 => Priority::Normal,
            _ => Priority::High,
        },
        CommandPri::Low => Priority::Low,
    };
    let task_id = if ctx.get_task_id() == 0 {
        task_id
    } else {
        ctx.get_task_id()
    };
    TaskOptions {
        task_id,
        priority,
        is_long: false,
    }
}
