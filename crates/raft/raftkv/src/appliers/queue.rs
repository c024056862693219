//! The queue of apply tasks, and the threads that wait for it.
//!
//! No wake-up is lost. A thread registers its waker under the lock under which it found the queue
//! empty, and `push` adds a task and takes a waker under that same lock. A thread that is not idle
//! looks at the queue again after its round.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use runtime::Rng;

/// The most tasks in one round. A larger round saves writes, but delays its first results.
const ROUND_TASKS_MAX: usize = 256;

/// The order in which the threads take the tasks.
pub(super) enum Order {
    Fifo,
    /// For the stepper: the seed chooses what the timing of real threads would, which is the size
    /// of each round, and the order of the regions.
    Seeded(Rng),
}

/// A queue with many producers and many consumers.
pub(super) struct ApplyQueue<T> {
    order: Order,
    state: Mutex<State<T>>,
}

struct State<T> {
    /// Oldest first.
    tasks: VecDeque<T>,
    /// The last one to become idle is woken first, because its caches are warm.
    idle: Vec<IdleThread>,
}

struct IdleThread {
    number: usize,
    waker: Waker,
}

impl<T> ApplyQueue<T> {
    pub(super) fn new(order: Order) -> Self {
        let state = State {
            tasks: VecDeque::new(),
            idle: Vec::new(),
        };

        ApplyQueue {
            order,
            state: Mutex::new(state),
        }
    }

    /// Queues a task, and wakes an idle thread for it.
    pub(super) fn push(&self, task: T) {
        let mut state = self.state.lock();
        state.tasks.push_back(task);
        let idle = state.idle.pop();
        drop(state);

        if let Some(thread) = idle {
            thread.waker.wake();
        }
    }

    /// Takes the next task.
    pub(super) fn pop(&self) -> Option<T> {
        let mut state = self.state.lock();

        let index = match &self.order {
            Order::Fifo => 0,
            Order::Seeded(rng) => rng.below(state.tasks.len() as u64) as usize,
        };
        state.tasks.remove(index)
    }

    /// Waits for tasks, and returns how many the thread `number` may take in its next round.
    pub(super) async fn next_round(&self, number: usize) -> usize {
        let queued = poll_fn(|cx| self.poll_len(number, cx.waker())).await;
        let available = queued.min(ROUND_TASKS_MAX);

        match &self.order {
            Order::Seeded(rng) if available > 1 && rng.chance(1, 2) => {
                1 + rng.below(available as u64) as usize
            }
            _ => available,
        }
    }

    /// Returns the number of tasks, or registers the thread as idle if there are none.
    fn poll_len(&self, number: usize, waker: &Waker) -> Poll<usize> {
        let mut state = self.state.lock();

        // After a spurious wake-up the thread is still listed, and would get a wake-up that an idle
        // thread needs.
        state.idle.retain(|thread| thread.number != number);

        if state.tasks.is_empty() {
            let waker = waker.clone();
            state.idle.push(IdleThread { number, waker });
            return Poll::Pending;
        }
        Poll::Ready(state.tasks.len())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::iter;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use futures::FutureExt as _;

    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn queue_of(tasks: usize, order: Order) -> ApplyQueue<usize> {
        let queue = ApplyQueue::new(order);

        for task in 0..tasks {
            queue.push(task);
        }
        queue
    }

    #[test]
    fn tasks_leave_in_order_and_a_round_is_limited() {
        let queue = queue_of(300, Order::Fifo);
        assert_eq!(queue.next_round(0).now_or_never(), Some(ROUND_TASKS_MAX));

        let tasks: Vec<_> = iter::from_fn(|| queue.pop()).collect();
        assert_eq!(tasks, Vec::from_iter(0..300));
        assert_eq!(queue.next_round(0).now_or_never(), None);
    }

    #[test]
    fn each_task_wakes_another_idle_thread() {
        let queue = ApplyQueue::new(Order::Fifo);
        let threads: [Arc<WakeCount>; 2] = Default::default();
        let wake_counts = || {
            threads
                .each_ref()
                .map(|count| count.0.load(Ordering::Relaxed))
        };

        // Thread 1 polls twice, as after a spurious wake-up.
        for number in [0, 1, 1] {
            let waker = Waker::from(threads[number].clone());
            assert_eq!(queue.poll_len(number, &waker), Poll::Pending);
        }

        queue.push("first");
        assert_eq!(wake_counts(), [0, 1]);

        queue.push("second");
        assert_eq!(wake_counts(), [1, 1]);

        queue.push("third");
        assert_eq!(wake_counts(), [1, 1]);
    }

    #[test]
    fn seeds_reach_every_round_size_and_every_task() {
        let mut round_sizes = BTreeSet::new();
        let mut first_tasks = BTreeSet::new();

        for seed in 0..200 {
            let queue = queue_of(4, Order::Seeded(Rng::from_seed(seed)));
            round_sizes.extend(queue.next_round(0).now_or_never());
            first_tasks.extend(queue.pop());
        }

        assert_eq!(round_sizes, BTreeSet::from([1, 2, 3, 4]));
        assert_eq!(first_tasks, BTreeSet::from([0, 1, 2, 3]));
    }
}
