//! Limits the bytes per second of one or more transfers.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Instant, Runtime};

/// Paces its callers. Unused time is not saved up, so there are no bursts.
pub struct RateLimiter {
    runtime: Runtime,
    /// The time at which all bytes so far are paid for.
    paid_at: Mutex<Instant>,
}

impl RateLimiter {
    /// Creates an idle limiter.
    pub fn new(runtime: &Runtime) -> RateLimiter {
        RateLimiter {
            paid_at: Mutex::new(runtime.clock.now()),
            runtime: runtime.clone(),
        }
    }

    /// Waits as long as `bytes` take at `bytes_per_sec`, after the bytes of earlier calls. A rate
    /// of 0 is unlimited.
    pub async fn consume(&self, bytes: usize, bytes_per_sec: u64) {
        if bytes_per_sec == 0 {
            return;
        }
        let time = Duration::from_secs_f64(bytes as f64 / bytes_per_sec as f64);
        let until = {
            let mut paid_at = self.paid_at.lock();
            *paid_at = (*paid_at).max(self.runtime.clock.now()) + time;
            *paid_at
        };
        self.runtime.timer.sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn bytes_take_their_time_at_the_rate() {
        let stepper = Stepper::new(0);
        let runtime = stepper.runtime();
        let (limiter, began) = (RateLimiter::new(&runtime), runtime.clock.now());
        stepper.block_on(async move {
            for rate in [1000, 0, 250] {
                limiter.consume(500, rate).await;
            }
        });
        assert_eq!(runtime.clock.now() - began, Duration::from_millis(2500));
    }
}
