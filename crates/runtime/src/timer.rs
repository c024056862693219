//! Timers: a queue of wakers ordered by deadline, and the futures that register in it. The executor
//! fires the queue, from a timer thread (`threads`) or from the stepper. This module only wakes
//! tasks and never runs them.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::time::{Clock, Instant};

/// The timer thread checks the queue at least this often, so the OS never gets an extreme timeout.
const MAX_PARK: Duration = Duration::from_secs(3_600);

/// Creates sleeps and timeouts. Cheap to clone.
#[derive(Clone)]
pub struct Timer {
    queue: Arc<TimerQueue>,
    clock: Clock,
}

impl Timer {
    /// Creates a timer whose deadlines are measured on `clock`.
    pub(crate) fn new(queue: Arc<TimerQueue>, clock: Clock) -> Self {
        Self { queue, clock }
    }

    /// Returns a future that completes after `d`.
    pub fn sleep(&self, d: Duration) -> Sleep {
        self.sleep_until(self.clock.now() + d)
    }

    /// Returns a future that completes at `at`, or immediately if `at` has passed.
    pub fn sleep_until(&self, at: Instant) -> Sleep {
        Sleep {
            queue: self.queue.clone(),
            deadline: at,
            at: self.clock.timer_axis(at),
            registered: None,
        }
    }

    /// Runs `future` for at most `d`. The future is polled first, so a ready future wins over an
    /// expired deadline.
    pub async fn timeout<F: Future>(&self, d: Duration, future: F) -> Result<F::Output, Elapsed> {
        let sleep = self.sleep(d);
        let future = pin!(future);
        match futures::future::select(future, sleep).await {
            futures::future::Either::Left((output, _)) => Ok(output),
            futures::future::Either::Right(((), _)) => Err(Elapsed),
        }
    }
}

/// A future did not complete before its deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed;

/// A future that completes at a deadline. It is registered in the timer queue from its first poll
/// until it completes or is dropped. It never completes once its runtime is shut down.
#[must_use = "a future does nothing unless awaited"]
pub struct Sleep {
    queue: Arc<TimerQueue>,
    deadline: Instant,
    /// The deadline on the queue's axis.
    at: Instant,
    /// Key in the queue, present between the first poll and readiness.
    registered: Option<u64>,
}

impl Sleep {
    /// Returns the deadline.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    fn leave(&mut self) {
        if let Some(id) = self.registered.take() {
            self.queue.remove(self.at, id);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.queue.clock.now() >= self.at {
            self.leave();
            return Poll::Ready(());
        }
        let this = &mut *self;
        let id = *this.registered.get_or_insert_with(|| this.queue.next_id());
        this.queue.insert(this.at, id, cx.waker());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Wakers by deadline; of equal deadlines the older first.
pub(crate) struct TimerQueue {
    clock: Clock,
    state: Mutex<State>,
    /// Signalled for a deadline before [`State::parked_until`], and at stop. Only the timer thread
    /// waits.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    wakers: BTreeMap<(Instant, u64), Waker>,
    last_id: u64,
    /// When the timer thread wakes by itself. It is `None` while that thread is not parked, or has
    /// been signalled.
    parked_until: Option<Instant>,
    stopped: bool,
}

impl TimerQueue {
    pub(crate) fn new(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            clock,
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state.lock();
        state.last_id += 1;
        state.last_id
    }

    fn insert(&self, at: Instant, id: u64, waker: &Waker) {
        let mut state = self.state.lock();
        if state.stopped {
            return;
        }
        match state.wakers.get_mut(&(at, id)) {
            Some(known) => known.clone_from(waker),
            None => {
                state.wakers.insert((at, id), waker.clone());
            }
        }

        // Most timeouts are cancelled long before they are due. In a series of them, each is the
        // earliest in the queue, but only the first costs a thread switch.
        if state.parked_until.take_if(|until| at < *until).is_some() {
            self.changed.notify_one();
        }
    }

    fn remove(&self, at: Instant, id: u64) {
        // Dropped outside the lock: dropping a waker can drop a task, and with it other waits of
        // this queue.
        let waker = self.state.lock().wakers.remove(&(at, id));
        drop(waker);
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.state
            .lock()
            .wakers
            .first_key_value()
            .map(|((at, _), _)| *at)
    }

    /// Wakes everything whose deadline has passed.
    pub(crate) fn fire(&self) {
        let now = self.clock.now();
        let due = {
            let mut state = self.state.lock();
            let later = state.wakers.split_off(&(now, u64::MAX));
            std::mem::replace(&mut state.wakers, later)
        };
        for waker in due.into_values() {
            waker.wake();
        }
    }

    /// Fires deadlines as they pass, until [`TimerQueue::stop`]. Parked while nothing is due.
    pub(crate) fn run(&self) {
        loop {
            self.fire();
            let mut state = self.state.lock();
            if state.stopped {
                return;
            }

            let now = self.clock.now();
            let wait = match state.wakers.first_key_value() {
                Some(((at, _), _)) => at.saturating_duration_since(now).min(MAX_PARK),
                None => MAX_PARK,
            };

            if !wait.is_zero() {
                state.parked_until = Some(now + wait);
                self.changed.wait_for(&mut state, wait);
                state.parked_until = None;
            }
        }
    }

    /// Ends [`TimerQueue::run`] and drops every waker.
    pub(crate) fn stop(&self) {
        let forgotten = {
            let mut state = self.state.lock();
            state.stopped = true;
            std::mem::take(&mut state.wakers)
        };
        self.changed.notify_one();
        drop(forgotten);
    }
}
