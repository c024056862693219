//! The concurrency and bandwidth limits shared by all outgoing snapshots of a store.
//!
//! Bandwidth is limited by a token bucket, represented by the instant at which it is full again.
//! Each chunk sent moves that instant forward, and senders wait while it is more than the burst
//! duration ahead. A new rate therefore takes effect from the next chunk.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Instant, Runtime};

/// The burst duration of a full bucket. It compensates for timers that fire late.
const BURST: Duration = Duration::from_millis(50);

/// Limits the number of concurrent outgoing snapshots of a store, and their total bandwidth.
pub struct SnapshotLimits {
    runtime: Runtime,
    state: Mutex<State>,
}

struct State {
    count_max: usize,
    /// Each snapshot in flight holds a clone.
    in_flight: Arc<()>,
    /// 0 means no limit.
    bytes_per_sec: u64,
    /// The instant at which the bucket is full again.
    full_at: Instant,
}

impl SnapshotLimits {
    /// Allows `count_max` concurrent snapshots and `bytes_per_sec` in total. A rate of 0 means no
    /// bandwidth limit.
    pub fn new(count_max: usize, bytes_per_sec: u64, runtime: Runtime) -> Self {
        let state = State {
            count_max,
            in_flight: Arc::default(),
            bytes_per_sec,
            full_at: runtime.clock.now(),
        };
        SnapshotLimits {
            runtime,
            state: Mutex::new(state),
        }
    }

    /// Changes both limits. Snapshots in flight continue.
    pub fn set(&self, count_max: usize, bytes_per_sec: u64) {
        let mut state = self.state.lock();
        state.count_max = count_max;
        state.bytes_per_sec = bytes_per_sec;
    }

    /// Returns a slot for one more snapshot, if one is free. It is released on drop.
    pub(super) fn begin(&self) -> Option<Arc<()>> {
        // Clones are made under the lock, so two senders cannot both take the last slot.
        let state = self.state.lock();
        (Arc::strong_count(&state.in_flight) <= state.count_max).then(|| state.in_flight.clone())
    }

    /// Waits until `bytes` may be sent.
    pub(super) async fn wait_for(&self, bytes: u64) {
        loop {
            let wait = self.state.lock().take(bytes, self.runtime.clock.now());
            if wait.is_zero() {
                return;
            }
            self.runtime.timer.sleep(wait).await;
        }
    }
}

impl State {
    /// Takes `bytes` from the bucket and returns zero, or returns how long to wait before a retry.
    fn take(&mut self, bytes: u64, now: Instant) -> Duration {
        if self.bytes_per_sec == 0 {
            return Duration::ZERO;
        }
        let wait = self.full_at.saturating_duration_since(now + BURST);
        if wait.is_zero() {
            let lasts = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
            self.full_at = self.full_at.max(now) + lasts;
        }
        wait
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn limits(stepper: &Stepper, count_max: usize, bytes_per_sec: u64) -> Arc<SnapshotLimits> {
        let limits = SnapshotLimits::new(count_max, bytes_per_sec, stepper.runtime());
        Arc::new(limits)
    }

    #[test]
    fn concurrent_snapshots_are_limited() {
        let limits = limits(&Stepper::new(1), 32, 0);
        let mut slots: Vec<_> = (0..=32).map(|_| limits.begin()).collect();
        assert_eq!(slots.pop(), Some(None));
        assert!(slots.iter().all(Option::is_some));
        slots.pop();
        assert!(limits.begin().is_some());
        limits.set(31, 0);
        assert!(limits.begin().is_none());
    }

    /// Three snapshots send 60 MiB in total at 10 MiB/s, and none of them starves.
    #[test]
    fn all_snapshots_share_one_rate_limit() {
        const SNAPSHOTS: u64 = 3;
        const EACH: u64 = 20;
        let stepper = Stepper::new(7);
        let limits = limits(&stepper, 32, 10 * MIB);
        let runtime = stepper.runtime();
        let begun = stepper.clock().now();
        let sending = (0..SNAPSHOTS).map(|_| {
            let (limits, clock) = (limits.clone(), stepper.clock());
            runtime.spawner.spawn(async move {
                for _ in 0..EACH {
                    limits.wait_for(MIB).await;
                }
                clock.now().saturating_duration_since(begun).as_secs_f64()
            })
        });
        let sending: Vec<_> = sending.collect();
        let ends = stepper.block_on(futures::future::join_all(sending));
        let ends: Vec<f64> = ends.into_iter().map(Result::unwrap).collect();
        let last = ends.iter().copied().fold(0.0, f64::max);
        assert!((5.7..6.0).contains(&last), "{ends:?}");
        assert!(ends.iter().all(|end| *end > 4.0), "{ends:?}");
    }

    #[test]
    fn new_rate_applies_to_waiting_senders() {
        let stepper = Stepper::new(7);
        let limits = limits(&stepper, 32, MIB);
        let clock = stepper.clock();
        let begun = clock.now();
        let passed = || clock.now().saturating_duration_since(begun).as_millis();
        stepper.block_on(async {
            limits.wait_for(MIB).await;
            assert_eq!(passed(), 0);
            limits.wait_for(MIB).await;
            assert_eq!(passed(), 950);
            limits.set(32, 100 * MIB);
            limits.wait_for(MIB).await;
            assert_eq!(passed(), 1950);
            for _ in 0..100 {
                limits.wait_for(MIB).await;
            }
            assert_eq!(passed(), 2950);
            limits.set(32, 0);
            limits.wait_for(u64::MAX).await;
            assert_eq!(passed(), 2950);
        });
    }
}
