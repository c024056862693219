//! Tasks that have not been polled yet: their number, and the rate at which they start.
//!
//! A task may need several polls, and between them it may wait for work of other tasks. The poll
//! time alone therefore does not predict how long a new task waits. The recent interval between
//! first polls does, measured while other unstarted tasks were waiting. Idle time, in which no task
//! waited, must never be counted.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Instant;

use crate::mean_time::MeanTime;

/// The unstarted tasks of one rank.
#[derive(Debug, Default)]
pub(crate) struct Unstarted {
    waiting: AtomicUsize,
    /// Interval between two first polls.
    pace: MeanTime,
    /// Time of the last first poll, if other tasks were still waiting then.
    last: Mutex<Option<Instant>>,
}

impl Unstarted {
    /// Records a newly queued task.
    pub(crate) fn came(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that a task is first polled at `now`.
    pub(crate) fn began(&self, now: Instant) {
        let left = self.waiting.fetch_sub(1, Ordering::SeqCst) - 1;
        let next = (left > 0).then_some(now);
        let before = std::mem::replace(&mut *self.last.lock(), next);
        if let Some(before) = before {
            let passed = now.saturating_duration_since(before);
            self.pace.record(now, passed);
        }
    }

    /// Records that a task was dropped before its first poll.
    pub(crate) fn went(&self) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns the estimated wait of the next task.
    pub(crate) fn wait(&self) -> Duration {
        self.pace.of_many(self.waiting.load(Ordering::SeqCst), 1)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn new_task_waits_for_the_first_polls_of_earlier_tasks() {
        let (unstarted, time) = (Unstarted::default(), VirtualClock::new());
        for _ in 0..10 {
            unstarted.came();
        }
        unstarted.began(time.now());
        assert_eq!(unstarted.wait(), Duration::ZERO, "nothing is known yet");
        time.advance(4 * MS);
        unstarted.began(time.now());
        time.advance(2 * MS);
        unstarted.began(time.now());
        assert_eq!(unstarted.wait(), 7 * 3 * MS);
        unstarted.went();
        assert_eq!(unstarted.wait(), 6 * 3 * MS);
    }

    #[test]
    fn idle_time_does_not_count_as_waiting() {
        let (unstarted, time) = (Unstarted::default(), VirtualClock::new());
        for _ in 0..3 {
            unstarted.came();
            unstarted.began(time.now());
            time.advance(1000 * MS);
        }
        unstarted.came();
        assert_eq!(unstarted.wait(), Duration::ZERO);
    }
}
