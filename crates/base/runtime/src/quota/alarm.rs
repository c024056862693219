//! Wakes one task when the usage of a quota exceeds a threshold, so that the task need not poll.
//!
//! No wake-up is lost. The task stores the threshold and then reads the usage. A reservation raises
//! the usage and then reads the threshold. All four accesses are sequentially consistent, so at
//! least one of the two sees the other's write.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use futures::task::AtomicWaker;

/// A threshold that no usage exceeds.
const DISARMED: usize = usize::MAX;

pub(super) struct Alarm {
    threshold_bytes: AtomicUsize,
    task: AtomicWaker,
}

impl Alarm {
    pub(super) fn new() -> Alarm {
        Alarm {
            threshold_bytes: AtomicUsize::new(DISARMED),
            task: AtomicWaker::new(),
        }
    }

    pub(super) fn arm(&self, threshold_bytes: usize, task: &Waker) {
        self.task.register(task);
        self.threshold_bytes
            .store(threshold_bytes, Ordering::SeqCst);
    }

    pub(super) fn disarm(&self) {
        self.threshold_bytes.store(DISARMED, Ordering::SeqCst);
    }

    /// Wakes the task if the new usage exceeds the threshold.
    pub(super) fn on_growth(&self, used_bytes: usize) {
        if used_bytes > self.threshold_bytes.load(Ordering::SeqCst) {
            self.task.wake();
        }
    }
}
