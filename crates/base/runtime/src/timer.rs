//! Timers: a queue of wakers ordered by deadline, and the futures that register in it. The executor
//! fires the queue, from a timer thread (`threads`) or from the stepper. This module only wakes
//! tasks and never runs them.
//!
//! A task with a dedicated thread has a queue of its own, which that thread fires while it is
//! parked. Each of its sleeps then wakes one thread instead of two.

use std::{
    cell::OnceCell,
    collections::BTreeMap,
    future::Future,
    num::NonZeroU64,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::time::{Clock, Instant};

/// The timer thread checks the queue at least this often, so the OS never gets an extreme timeout.
const MAX_PARK: Duration = Duration::from_secs(3_600);

thread_local! {
    /// Set on dedicated threads.
    static DEDICATED_TIMERS: OnceCell<DedicatedTimers> = const { OnceCell::new() };
}

/// The timer queue of a dedicated thread.
struct DedicatedTimers {
    /// The waker of the thread's task.
    task: Waker,
    /// The queue of the task's runtime.
    shared: Arc<TimerQueue>,
    own: Arc<TimerQueue>,
}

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
/// until it completes or is dropped. Nothing wakes it once its runtime is shut down.
#[must_use = "a future does nothing unless awaited"]
pub struct Sleep {
    queue: Arc<TimerQueue>,
    deadline: Instant,
    /// The deadline on the queue's axis.
    at: Instant,
    /// Present between the first poll and readiness.
    registered: Option<Registration>,
}

struct Registration {
    /// The queue of a dedicated thread, if the sleep is not in that of its runtime.
    own_queue: Option<Arc<TimerQueue>>,
    /// The key in the queue. Its niche keeps a `Sleep` small, of which request tasks have several.
    id: NonZeroU64,
}

impl Registration {
    fn is_in(&self, own_queue: Option<&Arc<TimerQueue>>) -> bool {
        self.own_queue.as_ref().map(Arc::as_ptr) == own_queue.map(Arc::as_ptr)
    }
}

impl Sleep {
    /// Returns the deadline.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    fn leave(&mut self) {
        if let Some(Registration { own_queue, id }) = self.registered.take() {
            let queue = own_queue.as_ref().unwrap_or(&self.queue);
            queue.remove(self.at, id.get());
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

        // The sleep may have moved to another task since its last poll.
        let own_queue = self.queue.own_queue_of(cx.waker());
        let registered = self.registered.as_ref();
        if registered.is_some_and(|registered| !registered.is_in(own_queue.as_ref())) {
            self.leave();
        }

        let this = &mut *self;
        let queue = own_queue.as_ref().unwrap_or(&this.queue);
        let registered = this.registered.get_or_insert_with(|| Registration {
            own_queue: own_queue.clone(),
            id: queue.next_id(),
        });

        queue.insert(this.at, registered.id.get(), cx.waker());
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

    /// Gives `task`, to which the calling thread is dedicated, a queue of its own. The thread must
    /// fire that queue whenever it would otherwise stay parked.
    pub(crate) fn dedicate(self: &Arc<Self>, task: Waker) -> Arc<TimerQueue> {
        let create = || DedicatedTimers {
            task,
            shared: self.clone(),
            own: TimerQueue::new(self.clock.clone()),
        };

        DEDICATED_TIMERS.with(|cell| cell.get_or_init(create).own.clone())
    }

    /// Returns the queue of this thread if `waker` is that of its task. Any other waker must be
    /// woken even while the thread is busy, for example that of a `block_on` within the task.
    fn own_queue_of(self: &Arc<Self>, waker: &Waker) -> Option<Arc<TimerQueue>> {
        let find = |cell: &OnceCell<DedicatedTimers>| {
            let timers = cell.get()?;

            // The vtables are not compared, because the compiler may make several copies of one.
            let is_own = timers.task.data() == waker.data() && Arc::ptr_eq(&timers.shared, self);
            is_own.then(|| timers.own.clone())
        };

        DEDICATED_TIMERS.try_with(find).ok().flatten()
    }

    /// Returns how long a thread may park before it must fire this queue.
    pub(crate) fn time_to_next(&self) -> Option<Duration> {
        let wait = self
            .next_deadline()?
            .saturating_duration_since(self.clock.now());
        Some(wait.min(MAX_PARK))
    }

    fn next_id(&self) -> NonZeroU64 {
        let mut state = self.state.lock();

        let id = NonZeroU64::MIN.saturating_add(state.last_id);
        state.last_id = id.get();
        id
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

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;
    use futures::executor::block_on;

    use super::*;
    use crate::Runtime;

    const SHORT: Duration = Duration::from_millis(20);

    #[test]
    fn dedicated_task_sleeps_without_the_timer_thread() {
        let runtime = Runtime::system("test", 1).unwrap();
        let timer = runtime.timer.clone();

        let task = runtime.spawner.spawn_dedicated("sleeper", async move {
            let mut long_sleep = timer.sleep(MAX_PARK);
            assert!(futures::poll!(&mut long_sleep).is_pending());
            assert_eq!(timer.queue.next_deadline(), None);

            timer.sleep(SHORT).await;
        });

        block_on(task).unwrap();
        runtime.shutdown();
    }

    #[test]
    fn sleep_of_a_dedicated_task_ends_for_another_waker_while_its_thread_is_blocked() {
        let runtime = Runtime::system("test", 1).unwrap();
        let timer = runtime.timer.clone();
        let (sleep_sender, moved_sleep) = oneshot::channel();
        let (end_sender, has_ended) = oneshot::channel();

        let task = runtime.spawner.spawn_dedicated("sleeper", async move {
            let mut sleep = timer.sleep(SHORT);
            let _ = futures::poll!(&mut sleep);
            assert!(sleep_sender.send(sleep).is_ok());

            block_on(timer.sleep(SHORT));
            block_on(has_ended).unwrap();
        });

        block_on(async { moved_sleep.await.unwrap().await });
        end_sender.send(()).unwrap();

        block_on(task).unwrap();
        runtime.shutdown();
    }
}
