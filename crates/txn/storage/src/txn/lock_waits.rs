//! The lock wait queues of a store, with their timer, settings and metrics.
//!
//! A waiting request has no task and no future: it consists of its key, its timestamps, and the
//! sender of its response. A resumable request is stored as its serialized message.
//! Must never: respond, resume or report while holding the lock of the queues.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::oneshot;
use lock_manager::{Effects, WaitFor, WaitLimits, WaitQueues, Waiter};
use parking_lot::Mutex;
use prometheus::IntGauge;
use runtime::{Instant, Spawner, Timer};
use tracker::TrackerHandle;
use txn_types::Key;

use super::admission::gauge;
use super::commands::PessimisticLocked;
use crate::deadline::Deadline;
use crate::{Error, Result, metrics};

/// The sender of a lock request's response. The response is boxed, because it is larger than the
/// rest of the channel.
#[derive(Debug)]
pub(super) struct LockResponder {
    /// Taken when the response is sent.
    sender: Option<oneshot::Sender<Box<Result<PessimisticLocked>>>>,
    /// Whether the request has submitted a write.
    writes: bool,
}

impl LockResponder {
    /// Returns both ends. If the sender is dropped unused, the receiver gets `Closed`, or an
    /// undetermined result after a write was submitted.
    pub(super) fn channel() -> (
        Self,
        impl Future<Output = Result<PessimisticLocked>> + Send + Unpin + 'static,
    ) {
        let (sender, receiver) = oneshot::channel::<Box<Result<PessimisticLocked>>>();
        let received =
            receiver.map(|response| response.map_or(Err(Error::Closed), |response| *response));
        let responder = LockResponder {
            sender: Some(sender),
            writes: false,
        };
        (responder, received)
    }

    /// Sends the response, if the client is still waiting.
    pub(super) fn send(mut self, response: Result<PessimisticLocked>) {
        self.give(response);
    }

    fn give(&mut self, response: Result<PessimisticLocked>) {
        if let Some(sender) = self.sender.take() {
            drop(sender.send(Box::new(response)));
        }
    }

    /// Marks that the request may have written, even if it is dropped.
    pub(super) fn begin_to_write(&mut self) {
        self.writes = true;
    }

    /// Whether the client is gone.
    pub(super) fn is_canceled(&self) -> bool {
        self.sender
            .as_ref()
            .is_none_or(oneshot::Sender::is_canceled)
    }
}

impl Drop for LockResponder {
    fn drop(&mut self) {
        if self.writes {
            self.give(Err(Error::undetermined()));
        }
    }
}

/// A request that waits.
#[derive(Debug)]
pub(super) struct Parked {
    pub(super) responder: LockResponder,
    /// In retry mode the primary key, for the error; in resume mode the serialized request.
    pub(super) request: Box<[u8]>,
    pub(super) deadline: Deadline,
    pub(super) tracker: TrackerHandle,
}

/// Memory overhead of a parked request besides itself and its message: the response channel.
pub(super) const PARKED_BYTES: usize = 96;

/// The longest wait in a long queue that moves. client-go gives up on a lock request after 20 s.
const MOVING_QUEUE_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a request waits for a lock.
pub(super) struct WaitTimeouts {
    pub(super) usual: Duration,
    /// In a long queue whose lock keeps changing hands.
    pub(super) in_moving_queue: Duration,
}

struct State {
    queues: WaitQueues<Parked>,
    /// When the most recently started timer task fires.
    armed: Option<Instant>,
}

/// The gauges of the queues, with their labels resolved once.
struct Gauges {
    waiters: IntGauge,
    keys: IntGauge,
}

impl Default for Gauges {
    fn default() -> Self {
        Gauges {
            waiters: metrics::LOCK_WAITS.with_label_values(&["waiters"]),
            keys: metrics::LOCK_WAITS.with_label_values(&["keys"]),
        }
    }
}

impl Gauges {
    fn show(&self, queues: &WaitQueues<Parked>) {
        self.waiters.set(gauge(queues.len()));
        self.keys.set(gauge(queues.keys()));
        metrics::LOCK_WAIT_BYTES.set(gauge(queues.bytes()));
    }
}

/// The waiting requests of a store.
pub(super) struct LockWaits {
    state: Mutex<State>,
    gauges: Gauges,
    /// Number of keys with a waiter or an expected retry; readable without the lock.
    keys: AtomicUsize,
    /// Number of waiters; readable without the lock.
    waiters: AtomicUsize,
    /// Number of times that this store has lost a region's leadership. Changes only under the lock.
    departures: AtomicU64,
    wait_timeout_ms: AtomicU64,
    pipelined: AtomicBool,
    in_memory: AtomicBool,
    pub(super) timer: Timer,
    pub(super) spawner: Spawner,
}

fn limits(config: &lock_manager::Config) -> WaitLimits {
    WaitLimits {
        wake_up_delay: config.wake_up_delay_duration.0,
        wait_timeout: config.wait_for_lock_timeout.0,
        max_bytes: usize::try_from(config.wait_memory_limit.0).unwrap_or(usize::MAX),
    }
}

impl LockWaits {
    /// Creates empty queues.
    pub(super) fn new(config: &lock_manager::Config, timer: Timer, spawner: Spawner) -> Self {
        let waits = LockWaits {
            state: Mutex::new(State {
                queues: WaitQueues::new(limits(config)),
                armed: None,
            }),
            gauges: Gauges::default(),
            keys: AtomicUsize::new(0),
            waiters: AtomicUsize::new(0),
            departures: AtomicU64::new(0),
            wait_timeout_ms: AtomicU64::new(0),
            pipelined: AtomicBool::new(false),
            in_memory: AtomicBool::new(false),
            timer,
            spawner,
        };
        waits.reconfigure(config);
        waits
    }

    /// Applies the configuration.
    pub(super) fn reconfigure(&self, config: &lock_manager::Config) {
        self.state.lock().queues.set_limits(limits(config));
        let timeout = config.wait_for_lock_timeout.as_millis();
        self.wait_timeout_ms.store(timeout, Ordering::Relaxed);
        self.pipelined.store(config.pipelined, Ordering::Relaxed);
        self.in_memory
            .store(config.pipelined && config.in_memory, Ordering::Relaxed);
    }

    /// Whether locks are kept in memory where that is possible.
    pub(super) fn in_memory(&self) -> bool {
        self.in_memory.load(Ordering::Relaxed)
    }

    /// Whether the response to a lock request is sent before its write is applied.
    pub(super) fn pipelined(&self) -> bool {
        self.pipelined.load(Ordering::Relaxed) && !self.in_memory()
    }

    /// How long a request that asks for `wait_timeout` milliseconds waits; `None` when it does not.
    pub(super) fn timeouts(&self, wait_timeout: i64) -> Option<WaitTimeouts> {
        let configured = Duration::from_millis(self.wait_timeout_ms.load(Ordering::Relaxed));

        // A client that names no timeout may give up on its call soon after the configured one.
        let requested = match u64::try_from(wait_timeout).ok()? {
            0 => configured,
            millis => Duration::from_millis(millis),
        };

        Some(WaitTimeouts {
            usual: requested.min(configured),
            in_moving_queue: requested.min(configured.max(MOVING_QUEUE_WAIT_MAX)),
        })
    }

    /// Whether no key has a waiter or an expected retry. A release under a latch sees every request
    /// that was parked under it before.
    pub(super) fn is_quiet(&self) -> bool {
        self.keys.load(Ordering::Acquire) == 0
    }

    /// Returns the number of waiters.
    pub(super) fn waiters(&self) -> usize {
        self.waiters.load(Ordering::Relaxed)
    }

    /// Returns the count of lost leaderships. A request reads it before it checks its key and
    /// compares it when it joins a queue: if it has changed, the request might never be woken.
    pub(super) fn departures(&self) -> u64 {
        self.departures.load(Ordering::Acquire)
    }

    /// Removes all waiters for the keys of a region whose leadership was lost.
    pub(super) fn leader_left(
        &self,
        is_of_region: impl Fn(&Key) -> bool,
    ) -> (Vec<Waiter<Parked>>, Vec<WaitFor>) {
        self.with(|queues| {
            self.departures.fetch_add(1, Ordering::AcqRel);
            queues.take_keys(is_of_region)
        })
    }

    /// Runs `act` on the queues, and updates the counters and gauges.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut WaitQueues<Parked>) -> T) -> T {
        let mut state = self.state.lock();
        let outcome = act(&mut state.queues);
        self.keys.store(state.queues.keys(), Ordering::Release);
        self.waiters.store(state.queues.len(), Ordering::Relaxed);
        self.gauges.show(&state.queues);
        outcome
    }

    /// Returns the time for a new timer task, if no running one fires in time.
    pub(super) fn arm(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let next = state.queues.next_deadline()?;
        if state.armed.is_some_and(|armed| armed <= next) {
            return None;
        }
        state.armed = Some(next);
        Some(next)
    }

    /// Ticks the queues for the timer task armed for `at`.
    pub(super) fn fire(&self, at: Instant, now: Instant) -> Effects<Parked> {
        {
            let mut state = self.state.lock();
            if state.armed == Some(at) {
                state.armed = None;
            }
        }
        self.with(|queues| queues.tick(now))
    }
}

/// Converts a resource group tag. An empty tag allocates nothing.
pub(super) fn tag(tag: &[u8]) -> Arc<[u8]> {
    if tag.is_empty() {
        Arc::default()
    } else {
        Arc::from(tag)
    }
}
