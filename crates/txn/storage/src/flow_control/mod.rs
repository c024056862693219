//! Flow control: throttles individual writes before the engine stalls all of them.
//!
//! An engine that falls behind with flushes and compactions stalls its writers for an unbounded
//! time, while they hold locks and latches. Flow control makes them wait *before* they hold
//! anything, in FIFO order and for a known time:
//!
//! 1. [`FlowControl::watch`] samples the engine's [`WritePressure`] while there are writes:
//!    periodically, and immediately once half a memtable has been written since the last sample, so
//!    that a fast writer cannot outrun it. Without writes it sleeps.
//! 2. The [`Controller`](controller::Controller) turns each sample into a verdict: no limit, a
//!    rate, or reject new data.
//! 3. A write reserves its bytes on admission. Without throttling that is one atomic addition.
//!    Under a rate the write learns its wait; if that exceeds the maximum wait or its deadline, it
//!    is rejected immediately, with the wait as a backoff hint, and takes no bytes from other
//!    writes. The rate may fall during the wait, so the write rechecks it.
//! 4. A command that finishes a transaction is counted, but neither delayed nor rejected: it is
//!    small, and releases locks that other transactions wait for. It also runs before commands that
//!    start transactions, since the work on its transaction is already half done.
//!
//! Must never: hold a lock across an await, or read a clock other than the injected one.

mod bucket;
mod controller;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use engine_traits::WritePressure;
use futures::future::select;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use runtime::{Clock, Instant, Runtime, Timer};
use yatp::{Priority, TaskOptions};

use self::bucket::{Bucket, Turn};
use self::controller::{Cause, Controller, RATE_MIN, Verdict};
use crate::deadline::Deadline;
use crate::{Config, Error, Result, metrics};

/// Sampling intervals while there are writes, and while they are throttled. A flush can clear the
/// backlog within milliseconds, and writes should not wait for a backlog that is gone.
const INTERVAL: Duration = Duration::from_millis(100);
const INTERVAL_HELD: Duration = Duration::from_millis(20);
/// A waiting write rechecks the rate after a fraction of its wait, but no sooner than this.
const RECHECK_MIN: Duration = Duration::from_millis(10);
const RECHECK_PART: u32 = 4;
/// A write whose initial wait would exceed this is rejected, and retries when the queue is shorter.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// A waiting write is rejected if a falling rate pushes its total wait beyond this.
const HELD_MAX: Duration = Duration::from_secs(4);
/// Backoff hint for writes that are rejected at the hard limit of pending compaction bytes, which
/// takes minutes to clear.
const REJECTED_BACKOFF: Duration = Duration::from_secs(5);

struct State {
    controller: Controller,
    bucket: Bucket,
    verdict: Verdict,
}

struct Shared {
    clock: Clock,
    timer: Timer,
    state: Mutex<State>,
    /// Whether writes are throttled. This is the only check on the fast path.
    holding: AtomicBool,
    /// Bytes admitted since the last sample.
    written: AtomicU64,
    /// The number of admitted bytes that triggers the next sample early.
    look_after: AtomicU64,
    /// Whether the watch task is waiting for the first write.
    idle: AtomicBool,
    watch: AtomicWaker,
}

/// Throttles writes while flushes or compactions are behind. Clones share their state.
///
/// Nothing is throttled unless [`FlowControl::watch`] is running.
#[derive(Clone)]
pub struct FlowControl {
    shared: Arc<Shared>,
}

impl FlowControl {
    pub(crate) fn new(config: &Config, runtime: &Runtime) -> Self {
        let clock = runtime.clock.clone();
        let state = State {
            controller: Controller::new(config.flow_control.clone()),
            bucket: Bucket::new(RATE_MIN, clock.now()),
            verdict: Verdict::Free,
        };
        Self {
            shared: Arc::new(Shared {
                clock,
                timer: runtime.timer.clone(),
                state: Mutex::new(state),
                holding: AtomicBool::new(false),
                written: AtomicU64::new(0),
                look_after: AtomicU64::new(u64::MAX),
                idle: AtomicBool::new(false),
                watch: AtomicWaker::new(),
            }),
        }
    }

    /// Sets new thresholds, effective from the next sample.
    pub(crate) fn reconfigure(&self, config: &Config) {
        let mut state = self.shared.state.lock();
        state.controller.reconfigure(config.flow_control.clone());
    }

    /// Returns the current write limit in bytes per second, or `None` if writes are not throttled.
    pub fn rate(&self) -> Option<u64> {
        match self.shared.state.lock().verdict {
            Verdict::Free => None,
            // A rate is positive and far below `u64::MAX`.
            Verdict::Rate(rate, _) | Verdict::Reject(rate, _) => Some(rate as u64),
        }
    }

    /// Samples the engine through `pressure` until that returns `None` or the runtime shuts down.
    pub async fn watch(self, pressure: impl Fn() -> Option<WritePressure> + Send + 'static) {
        while let Some(pressure) = pressure() {
            self.look(&pressure);
            let interval = if self.shared.holding.load(Ordering::Relaxed) {
                INTERVAL_HELD
            } else {
                self.first_write().await;
                INTERVAL
            };
            let sleep = self.shared.timer.sleep(interval);
            select(sleep, Box::pin(self.many_bytes())).await;
        }
    }

    fn look(&self, pressure: &WritePressure) {
        let shared = &*self.shared;
        let now = shared.clock.now();
        let buffers = pressure.cfs.iter().map(|cf| cf.mem_table_bytes);
        let half = buffers.min().unwrap_or(u64::MAX) / 2;
        shared.look_after.store(half.max(1), Ordering::Relaxed);
        let written = shared.written.swap(0, Ordering::SeqCst);
        let mut state = shared.state.lock();
        let verdict = state.controller.look(now, pressure, written);
        let held = match verdict {
            Verdict::Free => None,
            Verdict::Rate(rate, cause) | Verdict::Reject(rate, cause) => Some((rate, cause)),
        };
        if state.verdict == Verdict::Free {
            state.bucket.settle(now);
        }
        if let Some((rate, _)) = held {
            state.bucket.set_rate(rate, now);
        }
        report_change(&state.verdict, &verdict);
        state.verdict = verdict;
        metrics::WRITE_FLOW.set(gauge(state.controller.flow()));
        metrics::THROTTLE_FLOW.set(held.map_or(0, |(rate, _)| gauge(rate)));
        shared.holding.store(held.is_some(), Ordering::Release);
    }

    /// Resolves once there has been a write since the last sample.
    async fn first_write(&self) {
        let shared = &*self.shared;
        poll_fn(|cx| {
            shared.watch.register(cx.waker());
            // The order matters on both sides: a writer adds its bytes before it loads `idle`.
            shared.idle.store(true, Ordering::SeqCst);
            if shared.written.load(Ordering::SeqCst) == 0 {
                return Poll::Pending;
            }
            shared.idle.store(false, Ordering::SeqCst);
            Poll::Ready(())
        })
        .await;
    }

    /// Resolves once enough bytes have been written to trigger the next sample early.
    async fn many_bytes(&self) {
        let shared = &*self.shared;
        poll_fn(|cx| {
            shared.watch.register(cx.waker());
            let many = shared.look_after.load(Ordering::Relaxed);
            if shared.written.load(Ordering::SeqCst) < many {
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Reserves `bytes` for a write. The caller awaits the returned [`Hold`] before it takes any
    /// latch. A rejection carries a backoff hint.
    pub(crate) fn reserve(
        &self,
        kind: &'static str,
        bytes: usize,
        deadline: &Deadline,
    ) -> Result<Hold> {
        let shared = &*self.shared;
        let holding = shared.holding.load(Ordering::Acquire);
        let turn = if holding {
            self.turn_of(kind, bytes, deadline)?
        } else {
            None
        };
        let written = bytes as u64;
        let before = shared.written.fetch_add(written, Ordering::SeqCst);
        let many = shared.look_after.load(Ordering::Relaxed);
        let crossed = before < many && before.saturating_add(written) >= many;
        if crossed || shared.idle.load(Ordering::SeqCst) {
            shared.watch.wake();
        }
        Ok(Hold(turn.map(|turn| Held {
            flow: self.clone(),
            turn,
            bytes,
            deadline: *deadline,
            since: shared.clock.now(),
        })))
    }

    /// Returns the turn of a write, if it has to wait.
    fn turn_of(
        &self,
        kind: &'static str,
        bytes: usize,
        deadline: &Deadline,
    ) -> Result<Option<Turn>> {
        let shared = &*self.shared;
        let now = shared.clock.now();
        let mut state = shared.state.lock();
        let (reject, cause) = match state.verdict {
            // Throttling ended after the flag was loaded.
            Verdict::Free => return Ok(None),
            Verdict::Rate(_, cause) => (false, cause),
            Verdict::Reject(_, cause) => (true, cause),
        };
        if ends_transaction(kind) {
            state.bucket.take(bytes);
            return Ok(None);
        }
        let turn = state.bucket.turn();
        let wait = state.bucket.wait(turn, now);
        if reject {
            return Err(rejected(cause, REJECTED_BACKOFF));
        }
        if wait > WAIT_MAX || deadline.passes_within(wait, &shared.clock) {
            return Err(rejected(cause, wait));
        }
        state.bucket.take(bytes);
        Ok((!wait.is_zero()).then_some(turn))
    }
}

fn rejected(cause: Cause, backoff: Duration) -> Error {
    metrics::THROTTLE_ACTION_TOTAL
        .with_label_values(&[cause.cf(), "refuse"])
        .inc();
    Error::FlowControl {
        reason: cause.reason(),
        backoff,
    }
}

/// The delay of a throttled write. Dropping it does not return the reserved bytes.
#[derive(Default)]
#[must_use = "a write that does not wait is not throttled"]
pub(crate) struct Hold(Option<Held>);

struct Held {
    flow: FlowControl,
    turn: Turn,
    bytes: usize,
    deadline: Deadline,
    since: Instant,
}

impl Hold {
    /// Waits for the write's turn. Fails if a falling rate has moved the turn too far out.
    pub(crate) async fn over(self) -> Result<()> {
        let Some(held) = self.0 else { return Ok(()) };
        let shared = &*held.flow.shared;
        loop {
            let wait = held.wait()?;
            if wait.is_zero() {
                break;
            }
            let part = (wait / RECHECK_PART).max(RECHECK_MIN).min(wait);
            shared.timer.sleep(part).await;
        }
        let waited = shared.clock.now().saturating_duration_since(held.since);
        metrics::THROTTLE_DURATION.observe(waited.as_secs_f64());
        Ok(())
    }
}

impl Held {
    /// Returns the remaining wait at the current rate.
    fn wait(&self) -> Result<Duration> {
        let shared = &*self.flow.shared;
        let mut state = shared.state.lock();
        let (Verdict::Rate(_, cause) | Verdict::Reject(_, cause)) = state.verdict else {
            return Ok(Duration::ZERO);
        };
        let now = shared.clock.now();
        let wait = state.bucket.wait(self.turn, now);
        // Allow some slack, since the write has already waited.
        let at_least = wait.saturating_sub(RECHECK_MIN);
        let waited = now.saturating_duration_since(self.since);
        if waited + at_least > HELD_MAX || self.deadline.passes_within(at_least, &shared.clock) {
            state.bucket.give_back(self.bytes);
            return Err(rejected(cause, wait));
        }
        Ok(wait)
    }
}

/// Returns whether a command only finishes work that is in progress. That includes all steps of a
/// flashback, which blocks a whole region, except the one that rewrites values.
pub(crate) fn ends_transaction(kind: &str) -> bool {
    matches!(
        kind,
        "commit"
            | "cleanup"
            | "batch_rollback"
            | "pessimistic_rollback"
            | "pessimistic_rollback_region"
            | "resolve_lock"
            | "resolve_lock_lite"
            | "resolve_region"
            | "check_txn_status"
            | "check_secondary_locks"
            | "txn_heart_beat"
            | "prepare_flashback_to_version"
            | "flashback_to_version"
            | "flashback_rollback"
            | "flashback_lock"
            | "flashback_commit"
    )
}

/// Raises the priority of a command that finishes a transaction, unless its client has set one.
pub(crate) fn order(kind: &str, options: TaskOptions) -> TaskOptions {
    match options.priority {
        Priority::Normal if ends_transaction(kind) => TaskOptions {
            priority: Priority::High,
            ..options
        },
        _ => options,
    }
}

fn gauge(bytes: f64) -> i64 {
    // The cast saturates; in practice the value is neither negative nor huge.
    bytes as i64
}

/// Reports a change of verdict in the metrics and the log.
fn report_change(before: &Verdict, after: &Verdict) {
    let cause = |verdict: &Verdict| match verdict {
        Verdict::Free => None,
        Verdict::Rate(_, cause) | Verdict::Reject(_, cause) => Some(*cause),
    };
    let rejects = |verdict: &Verdict| matches!(verdict, Verdict::Reject(..));
    let (old, new) = (cause(before), cause(after));
    if old != new {
        if let Some(old) = old {
            metrics::THROTTLE_CF.with_label_values(&[old.cf()]).set(0);
        }
        if let Some(new) = new {
            metrics::THROTTLE_CF.with_label_values(&[new.cf()]).set(1);
            metrics::THROTTLE_ACTION_TOTAL
                .with_label_values(&[new.cf(), new.kind()])
                .inc();
        }
    }
    match (old, new) {
        (None, Some(cause)) => {
            let (cf, reason) = (cause.cf(), cause.reason());
            tracing::info!(cf, reason, "write throttling started");
        }
        (Some(_), None) => tracing::info!("write throttling stopped"),
        _ => {}
    }
    if rejects(after) && !rejects(before) {
        tracing::warn!("too many pending compaction bytes, rejecting new data");
    }
}
