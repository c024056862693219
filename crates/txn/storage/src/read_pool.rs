//! The read pool: admission control and deadlines of reads.
//!
//! 1. *Admission* runs on the caller's thread, before anything is allocated for the read. A
//!    rejection costs almost nothing, so a store at twice its capacity still spends its time on
//!    useful work.
//! 2. A read is rejected if the queue is full, if the estimated wait exceeds its
//!    `busy_threshold_ms`, or if its deadline is likely to pass before it completes. A late read
//!    costs as much as a timely one and is useless.
//! 3. The estimate cannot foresee higher-priority arrivals. So a read that has waited, and whose
//!    deadline would pass while it runs, is not started.
//! 4. The deadline is checked again before each poll of the read: a long scan yields periodically,
//!    and continues only while its deadline has not passed.
//!
//! Must never: queue without bound, or start or continue a read whose caller is gone.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::channel::oneshot;
use kvproto_core::kvrpcpb::Context;
use resource_control::{BackgroundLimits, Throttle};
use runtime::quota::Reservation;
use runtime::{Clock, Runtime, Timer};
use tracker::TrackerHandle;
use txn_types::TimeStamp;
use yatp::{MeanTime, Pool, Priority, TaskOptions};

use crate::deadline::Deadline;
use crate::memory::{MemoryQuota, REQUEST_OVERHEAD};
use crate::own_thread::OwnThreads;
use crate::reads::SCAN_YIELD_KEYS;
use crate::txn::scheduler::task_options;
use crate::{Config, Error, Result, metrics, statistics};

/// The pool of reads.
#[derive(Clone)]
pub(crate) struct ReadPool {
    pool: Pool,
    tasks_max: Arc<AtomicUsize>,
    clock: Clock,
    timer: Timer,
    memory: MemoryQuota,
    /// Mean service time of reads.
    service: Arc<MeanTime>,
    pub(crate) background: Option<BackgroundLimits>,
    pub(crate) own_threads: OwnThreads,
}

/// An admitted read: its kind, deadline, task options and memory.
pub(crate) struct ReadTicket {
    kind: &'static str,
    deadline: Deadline,
    options: TaskOptions,
    memory: Reservation,
    throttle: Throttle,
}

impl ReadTicket {
    /// Returns the options of its pool task.
    pub(crate) fn options(&self) -> TaskOptions {
        self.options
    }

    /// Fails if the deadline of the read has passed.
    pub(crate) fn check(&self, clock: &Clock) -> Result<()> {
        self.deadline.check(clock)
    }
}

impl ReadPool {
    pub(crate) fn new(pool: Pool, config: &Config, runtime: &Runtime, memory: MemoryQuota) -> Self {
        let this = Self {
            tasks_max: Arc::default(),
            pool,
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            memory,
            service: Arc::default(),
            background: None,
            own_threads: OwnThreads::new(runtime),
        };
        this.reconfigure(config);
        this
    }

    /// Applies the configured queue limit.
    pub(crate) fn reconfigure(&self, config: &Config) {
        let threads = self.pool.threads().max(1);
        let tasks = threads.saturating_mul(config.max_read_tasks_per_worker);
        self.tasks_max.store(tasks, Ordering::Relaxed);
    }

    /// Admits or rejects a read at `ts` whose request has `bytes` of keys and that may scan `keys`
    /// keys.
    pub(crate) fn admit(
        &self,
        kind: &'static str,
        ctx: &Context,
        ts: TimeStamp,
        bytes: usize,
        keys: usize,
    ) -> Result<ReadTicket> {
        metrics::COMMANDS.add([kind], 1);
        let mut options = TaskOptions {
            is_long: keys > SCAN_YIELD_KEYS,
            ..task_options(ctx, ts.into_inner())
        };
        let throttle = self
            .background
            .as_ref()
            .map(|it| it.throttle(ctx))
            .unwrap_or_default();
        if throttle.is_background() {
            options.priority = Priority::Low;
        }
        let deadline = Deadline::of(ctx, &self.clock);
        let admitted = self
            .check_load(ctx, options, &deadline)
            .and_then(|()| self.memory.take(REQUEST_OVERHEAD.saturating_add(bytes)));
        match admitted {
            Ok(memory) => Ok(ReadTicket {
                kind,
                deadline,
                options,
                memory,
                throttle,
            }),
            Err(error) => {
                metrics::TOO_BUSY_TOTAL.with_label_values(&[kind]).inc();
                Err(error)
            }
        }
    }

    fn check_load(&self, ctx: &Context, options: TaskOptions, deadline: &Deadline) -> Result<()> {
        // Count only tasks that would run first: a flood of low-priority reads must not lock out
        // the others.
        let waiting = self.pool.queued_before(&options);
        if waiting >= self.tasks_max.load(Ordering::Relaxed) {
            return Err(Error::SchedTooBusy);
        }
        let threshold = Duration::from_millis(ctx.get_busy_threshold_ms().into());
        if threshold.is_zero() && deadline.at().is_none() {
            return Ok(());
        }
        let estimated_wait = self.pool.estimated_wait(&options);
        let too_long = !threshold.is_zero() && estimated_wait > threshold;
        // An idle pool admits every read: rejecting it would benefit no other.
        let too_late = !estimated_wait.is_zero()
            && deadline.passes_within(estimated_wait + self.service.mean(), &self.clock);
        if too_long || too_late {
            return Err(Error::ReadPoolBusy { estimated_wait });
        }
        Ok(())
    }

    /// Runs an admitted read, unless its caller is gone before it starts.
    pub(crate) fn run<T, Fut>(
        &self,
        ticket: Result<ReadTicket>,
        tracker: &TrackerHandle,
        work: Fut,
    ) -> impl Future<Output = Result<T>> + Send + 'static + use<T, Fut>
    where
        T: Send + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        await_result(ticket.and_then(|ticket| self.start(ticket, tracker.clone(), work)))
    }

    /// Waits for `work` of an admitted read, but not beyond its deadline.
    pub(crate) async fn wait_for<T>(
        &self,
        ticket: &ReadTicket,
        work: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        ticket.deadline.wait_for(&self.timer, work).await?
    }

    /// Runs a task of several reads, whose tickets it holds.
    pub(crate) fn spawn(
        &self,
        options: TaskOptions,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Result<()> {
        self.pool.spawn(options, task).map_err(|_| Error::Closed)
    }

    fn start<T, Fut>(
        &self,
        ticket: ReadTicket,
        tracker: TrackerHandle,
        work: Fut,
    ) -> Result<oneshot::Receiver<Result<T>>>
    where
        T: Send + 'static,
        Fut: Future<Output = Result<T>> + Send + 'static,
    {
        let ReadTicket {
            kind,
            deadline,
            options,
            memory,
            throttle,
        } = ticket;
        let (mut sender, receiver) = oneshot::channel();
        let (clock, timer) = (self.clock.clone(), self.timer.clone());
        let submitted = clock.now();
        let service = Arc::clone(&self.service);
        let task = async move {
            if sender.is_canceled() {
                return;
            }
            let begun = clock.now();
            let (waited, usual) = (begun - submitted, service.mean());
            let mut running = Duration::ZERO;
            let result = if waited > usual && deadline.passes_within(usual, &clock) {
                Err(Error::DeadlineExceeded)
            } else {
                let (mut work, is_background) = (pin!(work), throttle.is_background());
                let timed = poll_fn(|cx| {
                    let (resumed, polled) = (clock.now(), work.as_mut().poll(cx));
                    running += clock.now() - resumed;

                    if polled.is_pending() && sender.poll_canceled(cx).is_ready() {
                        return Poll::Ready(Err(Error::Closed));
                    }
                    polled
                });
                let result = in_time(deadline, &clock, &timer, throttle.run(timed)).await;
                if !is_background {
                    let ended = clock.now();
                    service.record(ended, ended - begun);
                }
                result
            };
            if let Err(error) = &result {
                error.log_corruption(kind);
            }
            // TiDB charges a resource group for the process time, so that must include no waits.
            statistics::record_read(&tracker, submitted, begun, begun + running);
            statistics::record_suspended(&tracker, (clock.now() - begun).saturating_sub(running));
            drop(memory);
            let _ = sender.send(result);
        };
        self.spawn(options, task)?;
        Ok(receiver)
    }
}

/// Polls `work` until the deadline, which also applies while it waits for a snapshot.
async fn in_time<T>(
    deadline: Deadline,
    clock: &Clock,
    timer: &Timer,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut work = pin!(work);
    let checked = poll_fn(|cx| match deadline.check(clock) {
        Ok(()) => work.as_mut().poll(cx),
        Err(error) => Poll::Ready(Err(error)),
    });
    deadline.wait_for(timer, pin!(checked)).await?
}

/// Awaits the result of a task. A task that ends without one was dropped by a pool that is shutting
/// down.
async fn await_result<T: Send + 'static>(
    started: Result<oneshot::Receiver<Result<T>>>,
) -> Result<T> {
    started?.await.unwrap_or(Err(Error::Closed))
}
