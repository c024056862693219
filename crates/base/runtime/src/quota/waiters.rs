//! The tasks that wait for room in one quota.
//!
//! No wake-up is lost. A waiter sets `is_occupied` and then reads the quota's usage again. A task
//! that releases bytes lowers the usage and then reads `is_occupied`. All four accesses are
//! sequentially consistent, so at least one of the two tasks sees the other's write.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::oneshot;
use parking_lot::Mutex;

struct Waiter {
    wanted_bytes: usize,
    wake: oneshot::Sender<()>,
}

#[derive(Default)]
pub(super) struct Waiters {
    /// Whether `queue` has entries. It spares a release the lock.
    is_occupied: AtomicBool,
    /// Oldest first.
    queue: Mutex<Vec<Waiter>>,
}

impl Waiters {
    /// Returns a future that completes when `wanted_bytes` may fit.
    pub(super) fn register(&self, wanted_bytes: usize) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        let mut queue = self.queue.lock();

        // While the quota stays full, no release removes the waiters that have timed out.
        if queue.len() == queue.capacity() {
            queue.retain(|waiter| !waiter.wake.is_canceled());
        }

        queue.push(Waiter { wanted_bytes, wake });
        self.is_occupied.store(true, Ordering::SeqCst);
        woken
    }

    /// Wakes the waiters whose bytes `fits` accepts. They compete for the room, and the losers
    /// register again.
    pub(super) fn wake_if(&self, fits: impl Fn(usize) -> bool) {
        if !self.is_occupied.load(Ordering::SeqCst) {
            return;
        }

        let mut queue = self.queue.lock();
        let is_done = |waiter: &mut Waiter| fits(waiter.wanted_bytes) || waiter.wake.is_canceled();
        let woken: Vec<Waiter> = queue.extract_if(.., is_done).collect();
        self.is_occupied.store(!queue.is_empty(), Ordering::SeqCst);

        // gRPC's executor may poll a task inside the wake-up, and that task may register again.
        drop(queue);
        for waiter in woken {
            let _ = waiter.wake.send(());
        }
    }

    pub(super) fn wake_all(&self) {
        self.wake_if(|_| true);
    }
}
