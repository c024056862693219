//! Decides when a PD that has started has heard enough stores to allocate timestamps.
//!
//! PD cannot tell from its own data whether that is an old copy. A timestamp from a copy may lie
//! below committed writes, and a read with it would miss them.
//!
//! 1. PD passes a jump of its TSO on to all running stores. Of any half of the stores, one has
//!    therefore seen it, unless the majority was down. So the reports of half of them are enough.
//! 2. The other stores may never return. So fewer reports are enough once [`STRAGGLER_WAIT`] has
//!    passed since the first store was heard of.
//! 3. While no store runs, PD waits without a limit. A timestamp could read nothing then.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Instant;

/// The default interval of store heartbeats, so that every running store has had its turn.
const STRAGGLER_WAIT: Duration = Duration::from_secs(10);

/// The stores that have reported their floors since PD started. By default PD waits for none.
#[derive(Default)]
pub(crate) struct StoreReports {
    is_waiting: AtomicBool,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    reported: BTreeSet<u64>,
    first_store_heard_at: Option<Instant>,
}

impl StoreReports {
    pub(super) fn begin_waiting(&self) {
        self.is_waiting.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::SeqCst)
    }

    /// Records that some store is running, whether or not it will report.
    pub(crate) fn record_running_store(&self, now: Instant) {
        if self.is_waiting() {
            self.progress.lock().first_store_heard_at.get_or_insert(now);
        }
    }

    /// Records that the TSO is above the floor of a store.
    pub(super) fn record_report(&self, store_id: u64, now: Instant) {
        self.record_running_store(now);

        if self.is_waiting() {
            self.progress.lock().reported.insert(store_id);
        }
    }

    /// Ends the wait if enough of the `expected` stores have reported.
    pub(super) fn update(&self, expected: &[u64], now: Instant) {
        let progress = self.progress.lock();

        let reported = expected
            .iter()
            .filter(|store_id| progress.reported.contains(*store_id));
        let has_half_reported = reported.count() * 2 >= expected.len();
        let is_overdue = progress
            .first_store_heard_at
            .is_some_and(|heard_at| now >= heard_at + STRAGGLER_WAIT);

        if has_half_reported || is_overdue {
            self.is_waiting.store(false, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const STORES: [u64; 3] = [1, 2, 3];

    fn waiting() -> StoreReports {
        let reports = StoreReports::default();
        reports.begin_waiting();
        reports
    }

    fn waits_at(reports: &StoreReports, expected: &[u64], now: Instant) -> bool {
        reports.update(expected, now);
        reports.is_waiting()
    }

    #[test]
    fn new_cluster_and_new_leader_wait_for_no_store() {
        let now = VirtualClock::new().now();

        assert!(!waits_at(&waiting(), &[], now));
        assert!(!waits_at(&StoreReports::default(), &STORES, now));
    }

    #[test]
    fn reports_of_half_of_the_known_stores_end_the_wait() {
        let now = VirtualClock::new().now();
        let reports = waiting();
        let unknown_store = 9;

        for store_id in [1, 1, unknown_store] {
            reports.record_report(store_id, now);
            assert!(waits_at(&reports, &STORES, now));
        }

        reports.record_report(3, now);
        assert!(!waits_at(&reports, &STORES, now));
    }

    #[test]
    fn wait_for_dead_stores_is_limited_only_after_one_store_has_started() {
        let reports = waiting();
        let first_start = VirtualClock::new().now() + STRAGGLER_WAIT * 1_000;
        assert!(waits_at(&reports, &STORES, first_start));

        reports.record_running_store(first_start);

        let halfway = first_start + STRAGGLER_WAIT / 2;
        reports.record_report(1, halfway);
        assert!(waits_at(&reports, &STORES, halfway));
        assert!(!waits_at(&reports, &STORES, first_start + STRAGGLER_WAIT));
    }
}
