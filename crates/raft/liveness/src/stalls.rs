//! Remembers the recent stalls of a process or a disk, and derives how patient its server is.
//!
//! A server that stalls is no better a leader than the one that seems silent to it, and an election
//! would only add work. So it waits longer before it replaces a leader or gives one up.
//!
//! 1. Patience only postpones a campaign or a step-down. Raft is safe whenever those happen.
//! 2. It changes no duration of support, of a lease or of a vote guard. So what a store has
//!    promised, and how long it must wait after a restart, are the same with and without stalls.
//! 3. A patient server still votes. So the servers that have not stalled elect a leader as fast as
//!    ever.

use std::collections::VecDeque;
use std::time::Duration;

use fail::fail_point;
use runtime::Instant;

/// A shorter delay is no stall: support and election timeouts outlast it.
const STALL_MIN: Duration = Duration::from_millis(300);

/// How long a stall is remembered after its end.
pub(crate) const STALL_WINDOW: Duration = Duration::from_secs(5);

/// Support grows to bridge shorter stalls that recur (`pacing`). So only the longer ones are worth
/// a time-based lease, under which even a dead leader stays for an election timeout.
const LONG_STALL_MIN: Duration = Duration::from_millis(500);

/// The number of remembered long stalls from which they count as recurring.
const RECURRING_MIN: usize = 3;

/// Patience as a multiple of the longest stall. An election has two round trips and three fsyncs in
/// sequence, and each of these seven steps may meet a stall.
const PATIENCE_FACTOR: u32 = 8;

/// The default election timeout of a store without store liveness.
const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// The stalls of the last 5 s.
#[derive(Debug, Default)]
pub struct Stalls {
    /// The oldest is first.
    recent: VecDeque<Stall>,
}

#[derive(Debug)]
struct Stall {
    length: Duration,
    end: Instant,
}

impl Stall {
    fn is_remembered(&self, now: Instant) -> bool {
        now < self.end + STALL_WINDOW
    }
}

impl Stalls {
    /// Records a delay that has lasted until `now`, if it is long enough to be a stall.
    pub fn record(&mut self, length: Duration, now: Instant) {
        fail_point!("liveness_stalls_ignored", |_| ());

        self.recent.retain(|stall| stall.is_remembered(now));

        if length >= STALL_MIN {
            self.recent.push_back(Stall { length, end: now });
        }
    }

    /// Returns how much longer than usual the server waits for others. Zero without a recent stall.
    #[must_use]
    pub fn patience(&self, now: Instant) -> Duration {
        let patience = self.longest(now).saturating_mul(PATIENCE_FACTOR);

        patience.min(PATIENCE_MAX)
    }

    /// Returns the length of the longest recent stall, or zero if there is none.
    pub(crate) fn longest(&self, now: Instant) -> Duration {
        let lengths = self.remembered(now).map(|stall| stall.length);

        lengths.max().unwrap_or_default()
    }

    /// Returns whether stalls recur that are too long for any support.
    pub(crate) fn are_recurring(&self, now: Instant) -> bool {
        let long_stalls = self
            .remembered(now)
            .filter(|stall| stall.length >= LONG_STALL_MIN);

        long_stalls.count() >= RECURRING_MIN
    }

    fn remembered(&self, now: Instant) -> impl Iterator<Item = &Stall> {
        self.recent
            .iter()
            .filter(move |stall| stall.is_remembered(now))
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn patience_follows_the_longest_stall_and_ends_with_its_window() {
        let start = VirtualClock::new().now();
        let later = start + Duration::from_secs(2);
        let mut stalls = Stalls::default();

        stalls.record(Duration::from_millis(299), start);
        assert_eq!(stalls.patience(start), Duration::ZERO);

        stalls.record(Duration::from_secs(60), start);
        stalls.record(Duration::from_millis(500), later);
        assert_eq!(stalls.patience(later), PATIENCE_MAX);
        assert_eq!(
            stalls.patience(start + STALL_WINDOW),
            Duration::from_secs(4)
        );
        assert_eq!(stalls.patience(later + STALL_WINDOW), Duration::ZERO);
    }

    #[test]
    fn only_long_stalls_count_as_recurring() {
        let now = VirtualClock::new().now();
        let mut stalls = Stalls::default();

        for _ in 0..10 {
            stalls.record(Duration::from_millis(499), now);
        }

        for _ in 0..RECURRING_MIN {
            assert!(!stalls.are_recurring(now));
            stalls.record(LONG_STALL_MIN, now);
        }
        assert!(stalls.are_recurring(now));
    }
}
