//! The pool handle and the lifecycle of a task, including accounting and shutdown. Tasks run on an
//! executor: threads (`workers`) or a stepper (`stepped`).

use std::{
    future::Future,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use runtime::{
    Clock, Runtime, Stepper,
    task::{RunOutcome, Schedule, Task, TaskSet},
};

use crate::{
    Priority, TaskOptions,
    accounts::{Account, Accounts},
    lanes::lane_of,
    mean_time::MeanTime,
    stepped::{Ready, SteppedLanes},
    unstarted::Unstarted,
    workers::Workers,
};

/// An error from building a pool.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The OS failed to start a thread.
    #[error("cannot start a thread of pool {name}: {source}")]
    Thread {
        /// Name of the pool.
        name: String,
        /// The OS error.
        source: io::Error,
    },
}

/// Result of building a pool.
pub type Result<T> = std::result::Result<T, Error>;

/// The pool accepts no more tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("pool is closed")]
pub struct PoolClosed;

type PanicHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// A builder for a [`Pool`].
pub struct Builder {
    name: String,
    threads: usize,
    on_panic: Option<PanicHandler>,
}

impl Builder {
    /// Creates a builder for a pool whose threads are named after `name`. The default is one
    /// thread.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            threads: 1,
            on_panic: None,
        }
    }

    /// Sets the number of threads, at least one.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Self {
        self.threads = threads.max(1);
        self
    }

    /// Sets a handler that receives the message of each task panic, after the process's panic hook.
    /// The task is dropped and the pool keeps running.
    #[must_use]
    pub fn on_panic(mut self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_panic = Some(Arc::new(handler));
        self
    }

    /// Starts the pool on the executor of `runtime`: on its own threads, or on the runtime's
    /// stepper.
    pub fn build(self, runtime: &Runtime) -> Result<Pool> {
        if let Some(stepper) = runtime.stepper() {
            return Ok(self.build_stepped(&stepper));
        }
        let (workers, locals) = Workers::new(self.threads);
        let core =
            Arc::new(self.into_core(runtime.clock.clone(), Executor::Threads(Box::new(workers))));
        let pool = Pool {
            handle: Arc::new(Handle { core: core.clone() }),
        };
        for local in locals {
            // On failure the pool is dropped, which stops the threads that did start.
            Workers::start(&core, local).map_err(|source| Error::Thread {
                name: core.name.clone(),
                source,
            })?;
        }
        Ok(pool)
    }

    /// Builds the pool on `stepper`, whose seed picks any ready task. As with unlimited threads,
    /// levels and priorities have no effect.
    #[must_use]
    pub fn build_stepped(self, stepper: &Stepper) -> Pool {
        self.build_on(stepper, Executor::Stepped(stepper.clone()))
    }

    /// Builds the pool on `stepper` as if it had one thread: the stepper decides when the pool
    /// runs, and levels and priorities decide which task runs.
    #[must_use]
    pub fn build_stepped_in_order(self, stepper: &Stepper) -> Pool {
        let lanes = SteppedLanes::new(stepper);
        self.build_on(stepper, Executor::SteppedInOrder(Box::new(lanes)))
    }

    fn build_on(self, stepper: &Stepper, executor: Executor) -> Pool {
        let core = self.into_core(stepper.clock(), executor);
        Pool {
            handle: Arc::new(Handle {
                core: Arc::new(core),
            }),
        }
    }

    fn into_core(self, clock: Clock, executor: Executor) -> Core {
        Core {
            name: self.name,
            threads: AtomicUsize::new(self.threads),
            on_panic: self.on_panic,
            clock,
            executor,
            tasks: TaskSet::default(),
            accounts: Accounts::default(),
            queued: Default::default(),
            unstarted: Default::default(),
            turns: MeanTime::default(),
            panics: AtomicU64::new(0),
        }
    }
}

/// A thread pool for futures. Cheap to clone; dropping the last clone shuts it down.
#[derive(Clone)]
pub struct Pool {
    handle: Arc<Handle>,
}

impl Pool {
    /// Runs `future` to completion. If the pool is closed, the future is dropped.
    pub fn spawn(
        &self,
        options: TaskOptions,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> std::result::Result<(), PoolClosed> {
        let core = &self.handle.core;
        if core.tasks.is_closed() {
            return Err(PoolClosed);
        }
        let id = match core.stepper() {
            None => core.tasks.next_id(),
            Some(stepper) => stepper.next_id(),
        };
        let member = Member {
            account: core.accounts.get(options.task_id, core.clock.now()),
            options,
            begun: AtomicBool::new(false),
            core: core.clone(),
        };
        let task = Task::new(id, member, future);
        if !core.tasks.insert(&task) {
            return Err(PoolClosed);
        }
        Member::schedule(task);
        Ok(())
    }

    /// Returns the number of ready tasks that wait for a thread.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.handle.core.queued_before(RANKS - 1)
    }

    /// Returns the number of queued tasks ahead of a new task with these options.
    #[must_use]
    pub fn queued_before(&self, options: &TaskOptions) -> usize {
        self.handle.core.queued_before(rank(options))
    }

    /// Estimates how long a new task with these options would wait for a thread. Each task ahead of
    /// it needs one poll of the recent mean poll time, and the unstarted tasks of its kind start at
    /// their recent rate.
    #[must_use]
    pub fn estimated_wait(&self, options: &TaskOptions) -> Duration {
        let (core, rank) = (&self.handle.core, rank(options));
        let turns = core.turns.of_many(core.queued_before(rank), core.threads());
        turns.max(core.unstarted[rank].wait())
    }

    /// Returns the number of unfinished tasks: queued, running or pending.
    #[must_use]
    pub fn unfinished(&self) -> usize {
        self.handle.core.tasks.len()
    }

    /// Returns the number of tasks that panicked since the pool was built.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.handle.core.panics.load(Ordering::Relaxed)
    }

    /// Returns the name of the pool.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.handle.core.name
    }

    /// Returns the configured number of threads, even if the pool runs on a stepper and has none.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.handle.core.threads()
    }

    /// Changes the number of threads that run tasks, to at least one. A thread that is no longer
    /// needed finishes its poll, and sleeps until the pool grows again.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started. The pool then keeps its size.
    pub fn set_threads(&self, threads: usize) -> Result<()> {
        let core = &self.handle.core;
        let threads = threads.max(1);

        if let Some(workers) = core.workers() {
            workers
                .grow(core, threads)
                .map_err(|source| Error::Thread {
                    name: core.name.clone(),
                    source,
                })?;
        }

        core.threads.store(threads, Ordering::Relaxed);
        if let Some(workers) = core.workers() {
            workers.wake_reserve();
        }
        Ok(())
    }

    /// Shuts the pool down: rejects new tasks, lets running polls finish, drops all other futures,
    /// oldest first, and joins the threads (except the calling one, if a task of the pool calls
    /// this). Further calls have no effect.
    pub fn shutdown(&self) {
        self.handle.core.shutdown();
    }
}

/// Shared by the clones of a pool. Tasks and threads hold the core instead, so dropping the last
/// clone shuts the pool down.
struct Handle {
    core: Arc<Core>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.core.shutdown();
    }
}

pub(crate) struct Core {
    name: String,
    threads: AtomicUsize,
    on_panic: Option<PanicHandler>,
    clock: Clock,
    executor: Executor,
    tasks: TaskSet<Member>,
    accounts: Accounts,
    /// Ready tasks that wait for a thread, by rank.
    queued: [AtomicUsize; RANKS],
    /// Queued tasks that have not been polled yet, by rank.
    unstarted: [Unstarted; RANKS],
    turns: MeanTime,
    panics: AtomicU64,
}

enum Executor {
    Threads(Box<Workers>),
    Stepped(Stepper),
    SteppedInOrder(Box<SteppedLanes>),
}

/// Kinds of tasks in the order in which threads prefer them.
const RANKS: usize = 4;

/// Returns the rank of a new task among the [`RANKS`]. A long task ranks behind the other tasks of
/// its priority.
fn rank(options: &TaskOptions) -> usize {
    match (options.priority, options.is_long) {
        (Priority::High, _) => 0,
        (Priority::Normal, false) => 1,
        (Priority::Normal, true) => 2,
        (Priority::Low, _) => 3,
    }
}

/// The pool's per-task data.
pub(crate) struct Member {
    core: Arc<Core>,
    account: Arc<Account>,
    options: TaskOptions,
    /// Whether the task has been polled.
    begun: AtomicBool,
}

impl Member {
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    fn lane(&self) -> usize {
        let level_min = self.options.is_long.into();
        lane_of(self.options.priority, self.account.level().max(level_min))
    }

    fn rank(&self) -> usize {
        rank(&self.options)
    }

    fn is_begun(&self) -> bool {
        self.begun.load(Ordering::Relaxed)
    }
}

impl Schedule for Member {
    fn schedule(task: Arc<Task<Self>>) {
        let core = task.executor.core.clone();
        core.enqueue(task);
    }

    fn finished(task: &Task<Self>) {
        task.executor.core.tasks.remove(task.id());
    }
}

impl Core {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn threads(&self) -> usize {
        self.threads.load(Ordering::Relaxed)
    }

    /// The threads, if this pool has any.
    pub(crate) fn workers(&self) -> Option<&Workers> {
        match &self.executor {
            Executor::Threads(workers) => Some(workers),
            Executor::Stepped(_) | Executor::SteppedInOrder(_) => None,
        }
    }

    fn stepper(&self) -> Option<&Stepper> {
        match &self.executor {
            Executor::Threads(_) => None,
            Executor::Stepped(stepper) => Some(stepper),
            Executor::SteppedInOrder(lanes) => Some(lanes.stepper()),
        }
    }

    fn enqueue(self: &Arc<Self>, task: Arc<Task<Member>>) {
        let (lane, begun) = (task.executor.lane(), task.executor.is_begun());
        let rank = task.executor.rank();
        if !begun {
            self.unstarted[rank].came();
        }
        self.queued[rank].fetch_add(1, Ordering::SeqCst);
        match &self.executor {
            Executor::Threads(workers) => {
                workers.push(lane, task, begun);
                if self.tasks.is_closed() {
                    // Too late for the workers, and the shutdown may already have drained the
                    // lanes.
                    self.discard_queued(workers.drain());
                }
            }
            Executor::Stepped(stepper) => stepper.push(Arc::new(Ready(task))),
            Executor::SteppedInOrder(lanes) => lanes.push(lane, task, begun, self),
        }
    }

    /// Returns the number of tasks ahead of a new task of this rank.
    fn queued_before(&self, rank: usize) -> usize {
        self.queued[..=rank]
            .iter()
            .map(|queued| queued.load(Ordering::SeqCst))
            .sum()
    }

    /// Polls the next task of the lanes, for a pool that is stepped in order.
    pub(crate) fn take_turn(self: &Arc<Self>) {
        if let Executor::SteppedInOrder(lanes) = &self.executor
            && let Some(task) = lanes.pop()
        {
            self.run(task);
        }
    }

    /// Polls a dequeued task once, records its running time, and queues it again if it was woken.
    pub(crate) fn run(self: &Arc<Self>, task: Arc<Task<Member>>) {
        let rank = task.executor.rank();
        self.queued[rank].fetch_sub(1, Ordering::SeqCst);
        let begin = self.clock.now();
        if !task.executor.begun.swap(true, Ordering::Relaxed) {
            self.unstarted[rank].began(begin);
        }
        let outcome = task.run();
        let end = self.clock.now();
        task.executor.account.add(end - begin);
        self.turns.record(end, end - begin);
        match outcome {
            RunOutcome::Woken => self.enqueue(task),
            RunOutcome::Panicked(message) => self.report_panic(&message),
            RunOutcome::Waiting | RunOutcome::Finished => {}
        }
    }

    fn report_panic(&self, message: &str) {
        self.panics.fetch_add(1, Ordering::Relaxed);
        if let Some(handler) = &self.on_panic {
            handler(message);
        }
        if let Some(stepper) = self.stepper() {
            stepper.record_panic(format!("pool {}: {message}", self.name));
        }
    }

    fn shutdown(&self) {
        self.tasks.close();
        if let Some(workers) = self.workers() {
            workers.stop();
        }
        self.tasks.cancel_all();
        match &self.executor {
            Executor::Threads(workers) => self.discard_queued(workers.drain()),
            Executor::Stepped(_) => {}
            Executor::SteppedInOrder(lanes) => self.discard_queued(lanes.drain()),
        }
    }

    /// Discards the queued tasks of a closed pool. The task set drops their futures, in order.
    fn discard_queued(&self, left: Vec<Arc<Task<Member>>>) {
        for task in left {
            let rank = task.executor.rank();
            self.queued[rank].fetch_sub(1, Ordering::SeqCst);
            if !task.executor.is_begun() {
                self.unstarted[rank].went();
            }
        }
    }
}
