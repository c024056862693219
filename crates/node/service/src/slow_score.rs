//! The store's slow score, as clients interpret it: 1 is healthy and 100 is the worst.
//!
//! The score is based on the latency of synced writes, because a failing disk shows there first and
//! most clearly. Time is divided into rounds. A round with slow writes raises the score in
//! proportion to their share, at most doubling it. A round without slow writes, or without any
//! writes, lowers it by a constant. So a single stall is forgotten in seconds, 7 consecutive bad
//! rounds reach the maximum, and recovery from there takes 5 minutes.
//!
//! This is a pure state machine: latencies and instants in, a score out. Must never: read a clock.

use std::time::Duration;

use runtime::Instant;

/// Length of a round.
const ROUND: Duration = Duration::from_secs(1);
/// A write that takes longer is slow regardless of load: no healthy disk needs this long to sync a
/// group of writes.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// The share of slow writes at which a round counts as fully bad.
const BAD_SHARE: f64 = 0.1;
/// The score at its best and at its worst.
const HEALTHY: f64 = 1.0;
const WORST: f64 = 100.0;
/// The time to recover from the worst score without further slow writes.
const RECOVERY: Duration = Duration::from_secs(300);

/// The score of a store.
#[derive(Clone, Debug)]
pub(crate) struct SlowScore {
    score: f64,
    round_began: Instant,
    writes: u32,
    slow: u32,
}

impl SlowScore {
    /// Creates the score of a healthy store.
    pub(crate) fn new(now: Instant) -> Self {
        SlowScore {
            score: HEALTHY,
            round_began: now,
            writes: 0,
            slow: 0,
        }
    }

    /// Records a write that has just completed.
    pub(crate) fn observe(&mut self, now: Instant, took: Duration) {
        self.close_rounds(now);
        self.writes = self.writes.saturating_add(1);
        if took > SLOW_WRITE {
            self.slow = self.slow.saturating_add(1);
        }
    }

    /// Returns the score over all completed rounds.
    pub(crate) fn value(&mut self, now: Instant) -> i32 {
        self.close_rounds(now);
        // Between 1 and 100, so nothing is lost.
        self.score.round() as i32
    }

    fn close_rounds(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.round_began);
        if passed < ROUND {
            return;
        }
        let mut calm = passed;
        if self.slow > 0 {
            let share = f64::from(self.slow) / f64::from(self.writes);
            self.score *= 1.0 + (share / BAD_SHARE).min(1.0);
            calm = passed.saturating_sub(ROUND);
        }
        self.score -= (WORST - HEALTHY) * calm.as_secs_f64() / RECOVERY.as_secs_f64();
        self.score = self.score.clamp(HEALTHY, WORST);
        self.round_began = now;
        self.writes = 0;
        self.slow = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use runtime::Stepper;

    use super::*;

    const FAST: Duration = Duration::from_millis(3);
    const SLOW: Duration = Duration::from_millis(501);

    fn start() -> Instant {
        Stepper::new(1).runtime().clock.now()
    }

    /// One round with writes of these kinds, and the score after it.
    fn round(score: &mut SlowScore, now: &mut Instant, fast: usize, slow: usize) -> i32 {
        for _ in 0..fast {
            score.observe(*now, FAST);
        }
        for _ in 0..slow {
            score.observe(*now, SLOW);
        }
        *now += ROUND;
        score.value(*now)
    }

    #[test]
    fn a_store_is_healthy_until_it_is_not() {
        let mut now = start();
        let mut score = SlowScore::new(now);
        assert_eq!(score.value(now), 1);
        for _ in 0..10 {
            assert_eq!(round(&mut score, &mut now, 100, 0), 1);
        }
        // A slow write does not count before its round is over.
        score.observe(now, SLOW);
        assert_eq!(score.value(now), 1);
        now += ROUND;
        assert_eq!(score.value(now), 2);
        // A hiccup is forgotten.
        now += Duration::from_secs(5);
        assert_eq!(score.value(now), 1);
    }

    #[test]
    fn sustained_slowness_doubles_it_to_the_top() {
        let mut now = start();
        let mut score = SlowScore::new(now);
        let seen: Vec<i32> = (0..8).map(|_| round(&mut score, &mut now, 0, 5)).collect();
        assert_eq!(seen, [2, 4, 8, 16, 32, 64, 100, 100]);
    }

    #[test]
    fn a_small_share_of_slow_writes_raises_it_slowly() {
        let mut now = start();
        let mut score = SlowScore::new(now);
        for _ in 0..10 {
            round(&mut score, &mut now, 99, 1);
        }
        // 1.1 to the tenth.
        assert_eq!(score.value(now), 3);
    }

    #[test]
    fn it_recovers_with_time_alone() {
        let mut now = start();
        let mut score = SlowScore::new(now);
        for _ in 0..7 {
            round(&mut score, &mut now, 0, 1);
        }
        assert_eq!(score.value(now), 100);
        now += RECOVERY / 2;
        assert_eq!(score.value(now), 51);
        now += RECOVERY / 2;
        assert_eq!(score.value(now), 1);
        now += RECOVERY * 100;
        assert_eq!(score.value(now), 1);
    }

    proptest! {
        #[test]
        fn it_stays_in_its_range(
            writes in proptest::collection::vec((0u64..3_000, 0u64..5_000), 0..200)
        ) {
            let mut now = start();
            let mut score = SlowScore::new(now);
            for (pause, took) in writes {
                now += Duration::from_millis(pause);
                score.observe(now, Duration::from_millis(took));
                prop_assert!((1..=100).contains(&score.value(now)));
            }
        }
    }
}
