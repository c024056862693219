//! Limits the rate at which each caller adds records. They expire, so that bounds their total.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Instant;

use super::deadline::FIRST_REVIEW_MS;
use crate::error::{Code, Result};

/// By then the record of a replaced version is gone.
const PERIOD: Duration = Duration::from_millis(FIRST_REVIEW_MS);

/// A token bucket for each caller, which fills up within [`PERIOD`].
pub(super) struct Quota {
    bytes_per_period: u64,
    /// When each bucket is full again, by the names of its caller. Only the CA can add names.
    full_at: Mutex<HashMap<Vec<String>, Instant>>,
}

impl Quota {
    pub(super) fn new(bytes_per_period: u64) -> Quota {
        Quota {
            bytes_per_period,
            full_at: Mutex::default(),
        }
    }

    /// Fails if the bucket is empty.
    pub(super) fn check(&self, caller: &[String], now: Instant) -> Result<()> {
        let full_at = self.full_at.lock().get(caller).copied();

        if full_at.is_some_and(|time| time >= now + PERIOD) {
            return Err(Code::TooManyRequests.because(
                "this caller writes too much with a ttl or an Idempotency-Key; the limit is \
                 api.record-quota",
            ));
        }
        Ok(())
    }

    /// It may overdraw the bucket, so any request fits in time.
    pub(super) fn charge(&self, caller: &[String], bytes: usize, now: Instant) {
        let mut buckets = self.full_at.lock();
        let full_at = buckets.entry(caller.to_vec()).or_insert(now);

        let refill_time = PERIOD.mul_f64(bytes as f64 / self.bytes_per_period as f64);
        *full_at = now.max(*full_at) + refill_time;
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn caller_waits_for_its_own_bucket_to_refill() {
        let start = Stepper::new(1).runtime().clock.now();
        let quota = Quota::new(1000);
        let take = |name: &str, bytes, now| {
            let caller = [name.to_owned()];
            let checked = quota.check(&caller, now);

            checked.map(|()| quota.charge(&caller, bytes, now)).is_ok()
        };

        assert!(take("busy", 750, start));
        assert!(take("busy", 750, start));
        assert!(!take("busy", 1, start));
        assert!(take("other", 1, start));

        assert!(!take("busy", 1, start + PERIOD / 2));
        assert!(take("busy", 1, start + PERIOD));

        // An idle time saves up no more than one bucket.
        let much_later = start + PERIOD * 10;
        assert!(take("busy", 1000, much_later));
        assert!(!take("busy", 1, much_later));
    }
}
