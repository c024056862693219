//! Detects that a client that has claimed GC no longer advances the safe points.
//!
//! One call claims GC, even from a program that is later abandoned. PD cannot distinguish a
//! collector that is gone from one that is paused or keeps old versions on purpose. So PD never
//! takes GC back by itself: versions that the owner wants to keep would be lost permanently,
//! whereas garbage only takes space. An operator decides, and therefore has to be warned.

use std::time::Duration;

use pd_core::gc::Points;
use runtime::Instant;

/// The number of run intervals without an advance before a warning: 30 minutes by default.
const QUIET_RUNS: u32 = 6;
/// The warning repeats after this many such periods.
const REPEATED: u32 = 24;

/// Tracks how long the safe points have not advanced, as observed by this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standstill {
    points: Points,
    since: Instant,
    warn_at: Option<Instant>,
}

impl Standstill {
    /// Starts tracking. The first observation counts as an advance.
    pub(crate) fn new(points: Points, now: Instant) -> Standstill {
        Standstill {
            points,
            since: now,
            warn_at: None,
        }
    }

    /// Records the current safe points. Returns how long they have not advanced whenever a warning
    /// is due. `interval` is the GC run interval.
    pub(crate) fn observe(
        &mut self,
        points: Points,
        interval: Duration,
        now: Instant,
    ) -> Option<Duration> {
        if points != self.points {
            *self = Standstill::new(points, now);
            return None;
        }
        let quiet = interval.saturating_mul(QUIET_RUNS);
        if now < self.warn_at.unwrap_or(self.since + quiet) {
            return None;
        }
        self.warn_at = Some(now + quiet.saturating_mul(REPEATED));
        Some(now - self.since)
    }

    /// Returns how long the safe points have not advanced.
    pub(crate) fn lasts(&self, now: Instant) -> Duration {
        now - self.since
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn stall_is_logged_after_an_hour_and_then_daily() {
        const HOUR: Duration = Duration::from_secs(3600);
        let start = Stepper::new(1).clock().now();
        let interval = Duration::from_secs(600);
        let mut points = Points { txn: 2, gc: 1 };
        let mut standstill = Standstill::new(points, start);
        let mut warnings = Vec::new();
        for minute in 0..60 * 60 {
            let now = start + Duration::from_secs(60 * minute);
            // It moves once, after half an hour.
            if minute == 30 {
                points.gc = 2;
            }
            if let Some(lasts) = standstill.observe(points, interval, now) {
                warnings.push((minute, lasts));
            }
        }
        assert_eq!(
            warnings,
            [
                (90, HOUR),
                (90 + 24 * 60, 25 * HOUR),
                (90 + 48 * 60, 49 * HOUR)
            ]
        );
    }
}
