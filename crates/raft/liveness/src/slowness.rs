//! Tracks how slow this store is, and how slow the other stores say that they are.
//!
//! A store is slow in two ways, and its heartbeats report both:
//!
//! - Its process is *paused*, by an overloaded CPU or a hypervisor. The heartbeat task then wakes
//!   up late. No support of at most 1 s can bridge that, so `raftstore` does without it.
//! - Its *work stalls*, on a slow disk. The store then stops its heartbeats to lose its leaders,
//!   but only if that helps: not while a majority of the stores is nearly as slow.
//!
//! A store that reports nothing counts as healthy: it is down, or its release has no such reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;

use crate::messages::SlownessReport;
use crate::stalls::{STALL_WINDOW, Stalls};
use crate::watchdog::STUCK_TIMEOUT;

/// Another store is better off if the stalls of this one are so many times as long.
const BETTER_OFF_FACTOR: u32 = 3;

/// A store whose work stalls for longer is stuck, however slow the others are.
const STUCK_TIMEOUT_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Slowness {
    pauses: Stalls,
    work_stalls: Stalls,
    /// When the heartbeat task should wake up next. `None` before its first sleep.
    wake_due: Option<Instant>,
    /// As of the last time that the heartbeat task woke up.
    own_report: SlownessReport,
    /// The recent reports of other stores by store id, each with the time of its arrival.
    reports: BTreeMap<u64, (SlownessReport, Instant)>,
}

impl Slowness {
    /// Records that the heartbeat task sleeps until `due` at the latest.
    pub(crate) fn record_sleep(&mut self, due: Instant) {
        self.wake_due = Some(due);
    }

    /// Records that the heartbeat task has woken up, and how long the store's work has stalled.
    pub(crate) fn record_wake(&mut self, work_stall: Duration, now: Instant) {
        self.pauses.record(self.wake_delay(now), now);
        self.work_stalls.record(work_stall, now);

        // The task may also be paused before it sleeps again.
        self.wake_due = Some(now);

        self.own_report = SlownessReport {
            has_recurring_pauses: self.pauses.are_recurring(now),
            work_stall: self.work_stalls.longest(now),
        };
        self.reports
            .retain(|_, (_, received_at)| now < *received_at + STALL_WINDOW);
    }

    fn wake_delay(&self, now: Instant) -> Duration {
        self.wake_due.map_or(Duration::ZERO, |due| now - due)
    }

    pub(crate) fn record_report(&mut self, store_id: u64, report: SlownessReport, now: Instant) {
        self.reports.insert(store_id, (report, now));
    }

    pub(crate) fn own_report(&self) -> SlownessReport {
        self.own_report
    }

    pub(crate) fn report_of(&self, store_id: u64) -> SlownessReport {
        let received = self.reports.get(&store_id);

        received.map(|(report, _)| *report).unwrap_or_default()
    }

    pub(crate) fn patience(&self, now: Instant) -> Duration {
        // After a pause, an event loop may run before the heartbeat task has recorded it.
        let mut unrecorded = Stalls::default();
        unrecorded.record(self.wake_delay(now), now);

        self.pauses.patience(now).max(unrecorded.patience(now))
    }

    /// Returns how long the work of this store may stall before `other_stores` are better off.
    pub(crate) fn stuck_timeout(&self, other_stores: &[u64]) -> Duration {
        let mut stalls: Vec<Duration> = other_stores
            .iter()
            .map(|store_id| self.report_of(*store_id).work_stall)
            .collect();
        stalls.sort_by_key(|stall| Reverse(*stall));

        // These are the slowest stores that form a majority together with this one.
        stalls.truncate(other_stores.len().div_ceil(2));
        let majority_stall = stalls.last().copied().unwrap_or_default();

        majority_stall
            .saturating_mul(BETTER_OFF_FACTOR)
            .clamp(STUCK_TIMEOUT, STUCK_TIMEOUT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const PAUSE: Duration = Duration::from_millis(700);

    #[test]
    fn pause_counts_before_the_heartbeat_task_has_woken_up() {
        let start = VirtualClock::new().now();
        let mut slowness = Slowness::default();
        slowness.record_sleep(start);

        assert_eq!(slowness.patience(start), Duration::ZERO);
        assert_eq!(slowness.patience(start + PAUSE), PAUSE * 8);
    }

    #[test]
    fn stuck_timeout_grows_only_while_a_majority_is_slow() {
        let start = VirtualClock::new().now();
        let other_stores = [2, 3, 4, 5];
        let report = SlownessReport {
            has_recurring_pauses: false,
            work_stall: Duration::from_secs(2),
        };
        let mut slowness = Slowness::default();

        slowness.record_report(2, report, start);
        assert_eq!(slowness.stuck_timeout(&other_stores), STUCK_TIMEOUT);

        slowness.record_report(3, report, start);
        assert_eq!(
            slowness.stuck_timeout(&other_stores),
            Duration::from_secs(6)
        );

        slowness.record_wake(Duration::ZERO, start + STALL_WINDOW);
        assert_eq!(slowness.stuck_timeout(&other_stores), STUCK_TIMEOUT);
    }
}
