//! A token bucket for write bytes that may go into debt.
//!
//! The bucket keeps two running totals: the bytes *taken* by all writes so far, and the bytes
//! *paid* by elapsed time. A write proceeds once everything taken before it is paid, and takes its
//! full size, however large; later writes wait for that. So large writes need no special case,
//! waits are FIFO, and a rate change adjusts every wait. A write that is rejected after all returns
//! its bytes; the writes behind it proceed at the latest when the debt is zero.
//! Must never: read a clock, or accumulate more than a short burst while idle.

use std::time::Duration;

use runtime::Instant;

/// The burst that an idle bucket may accumulate, in seconds at the current rate.
const SAVED_MAX: f64 = 0.05;

/// The token bucket. Its totals are exact up to petabytes.
#[derive(Debug)]
pub(super) struct Bucket {
    /// Bytes per second. Above zero.
    rate: f64,
    taken: f64,
    paid: f64,
    at: Instant,
}

/// A write's position in the queue: the total that must be paid before it proceeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn(f64);

impl Bucket {
    pub(super) fn new(rate: f64, now: Instant) -> Self {
        assert!(rate > 0.0, "a rate of {rate} would never pay off");
        Self {
            rate,
            taken: 0.0,
            paid: 0.0,
            at: now,
        }
    }

    /// Changes the rate and keeps the debt.
    pub(super) fn set_rate(&mut self, rate: f64, now: Instant) {
        assert!(rate > 0.0, "a rate of {rate} would never pay off");
        self.refill(now);
        self.rate = rate;
    }

    /// Clears the debt and the accumulated burst.
    pub(super) fn settle(&mut self, now: Instant) {
        self.paid = self.taken;
        self.at = now;
    }

    /// Returns the turn of a write that arrives now.
    pub(super) fn turn(&self) -> Turn {
        Turn(self.taken)
    }

    /// Returns the time until `turn`.
    pub(super) fn wait(&mut self, turn: Turn, now: Instant) -> Duration {
        self.refill(now);
        let before = turn.0.min(self.taken);
        if self.paid >= before {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64((before - self.paid) / self.rate).unwrap_or(Duration::MAX)
    }

    /// Takes the bytes of a write.
    pub(super) fn take(&mut self, bytes: usize) {
        self.taken += bytes as f64;
    }

    /// Returns the bytes of a rejected write to the bucket.
    pub(super) fn give_back(&mut self, bytes: usize) {
        self.taken -= bytes as f64;
    }

    fn refill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        self.paid = (self.paid + passed * self.rate).min(self.taken + self.rate * SAVED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    struct Scene {
        time: VirtualClock,
        bucket: Bucket,
    }

    impl Scene {
        fn new() -> Scene {
            let time = VirtualClock::new();
            let bucket = Bucket::new(1000.0, time.now());
            Scene { time, bucket }
        }

        fn wait(&mut self, turn: Turn) -> u128 {
            let wait = self.bucket.wait(turn, self.time.now());
            (wait.as_micros() + 500) / 1000
        }

        /// Returns the wait, in milliseconds, of a write that arrives now.
        fn next(&mut self) -> u128 {
            let turn = self.bucket.turn();
            self.wait(turn)
        }
    }

    #[test]
    fn waits_add_up_to_the_rate_and_follow_it() {
        let mut scene = Scene::new();
        assert_eq!(scene.next(), 0);
        scene.bucket.take(100);
        let second = scene.bucket.turn();
        assert_eq!(scene.next(), 100);
        scene.bucket.take(50);
        assert_eq!((scene.wait(second), scene.next()), (100, 150));
        scene.time.advance(60 * MS);
        assert_eq!((scene.wait(second), scene.next()), (40, 90));
        scene.bucket.set_rate(500.0, scene.time.now());
        assert_eq!((scene.wait(second), scene.next()), (80, 180));
        scene.bucket.set_rate(5000.0, scene.time.now());
        assert_eq!((scene.wait(second), scene.next()), (8, 18));
        scene.time.advance(8 * MS);
        assert_eq!((scene.wait(second), scene.next()), (0, 10));
        scene.bucket.settle(scene.time.now());
        assert_eq!(scene.next(), 0);
    }

    #[test]
    fn returned_bytes_shorten_later_waits() {
        let mut scene = Scene::new();
        scene.bucket.take(1000);
        scene.bucket.take(500);
        let last = scene.bucket.turn();
        scene.bucket.take(1);
        assert_eq!(scene.wait(last), 1500);
        scene.bucket.give_back(500);
        assert_eq!((scene.wait(last), scene.next()), (1001, 1001));
        scene.time.advance(1001 * MS);
        assert_eq!((scene.wait(last), scene.next()), (0, 0));
    }

    #[test]
    fn idle_time_accumulates_a_bounded_burst() {
        let mut scene = Scene::new();
        scene.time.advance(Duration::from_secs(3600));
        assert_eq!(scene.next(), 0);
        scene.bucket.take(150);
        assert_eq!(scene.next(), 100);
    }

    #[test]
    fn an_earlier_instant_does_not_change_the_wait() {
        let time = VirtualClock::new();
        let early = time.now();
        time.advance(Duration::from_secs(1));
        let mut bucket = Bucket::new(1000.0, time.now());
        bucket.take(100);
        let turn = bucket.turn();
        assert_eq!(bucket.wait(turn, early), 100 * MS);
        assert_eq!(bucket.wait(turn, time.now()), 100 * MS);
    }
}
