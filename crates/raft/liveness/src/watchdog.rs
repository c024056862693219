//! Detects work that makes no progress, so that a store with a hung disk gives up its leaders.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runtime::Instant;

/// A store that is busy with one piece of work for longer stops its heartbeats and loses its
/// leaders. The limit allows for an occasional slow disk, and grows while most stores are slow.
pub const STUCK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Watches the progress of one thread or queue. See
/// [`Liveness::add_watchdog`](crate::Liveness::add_watchdog).
#[derive(Debug)]
pub struct Watchdog {
    timeout: Duration,
    /// In nanoseconds; 0 while there is no work.
    busy_since: AtomicU64,
}

impl Watchdog {
    pub(crate) fn new(timeout: Duration) -> Self {
        assert!(!timeout.is_zero(), "a watchdog needs a timeout");

        Watchdog {
            timeout,
            busy_since: AtomicU64::new(0),
        }
    }

    /// Records the time of the last progress, or `None` if there is no work.
    pub fn set_busy_since(&self, since: Option<Instant>) {
        let since = since.map_or(0, |since| since.as_nanos());
        self.busy_since.store(since, Ordering::Relaxed);
    }

    /// Returns how long the work has made no progress. The time is scaled so that this watchdog's
    /// timeout equals [`STUCK_TIMEOUT`], which makes the stalls of all watchdogs comparable.
    pub(crate) fn stall(&self, now: Instant) -> Duration {
        let since = self.busy_since.load(Ordering::Relaxed);
        if since == 0 {
            return Duration::ZERO;
        }

        let stall = Duration::from_nanos(now.as_nanos().saturating_sub(since));
        stall.mul_f64(STUCK_TIMEOUT.div_duration_f64(self.timeout))
    }
}
