//! Keeps a forward jump of the wall clock from advancing the GC safe point.
//!
//! A snapshot that was taken just before a jump looks old afterwards. So GC ignores each jump until
//! one life time has passed by the monotonic clock.

use std::time::Duration;

use runtime::Instant;

/// The wall clock may gain this much between two checks without a jump.
const TOLERANCE_MS: u64 = 5_000;

/// The recent forward jumps of the wall clock.
pub(crate) struct ClockJumps {
    last: (Instant, u64),
    /// The time and the milliseconds of each jump.
    jumps: Vec<(Instant, u64)>,
}

impl ClockJumps {
    /// Starts from the last wall time that is trusted.
    pub(crate) fn new(now: Instant, unix_ms: u64) -> ClockJumps {
        ClockJumps {
            last: (now, unix_ms),
            jumps: Vec::new(),
        }
    }

    /// Returns `unix_ms` without the jumps that are younger than `life_time`.
    pub(crate) fn correct(&mut self, now: Instant, unix_ms: u64, life_time: Duration) -> u64 {
        let (then, then_ms) = std::mem::replace(&mut self.last, (now, unix_ms));
        let elapsed = u64::try_from((now - then).as_millis()).unwrap_or(u64::MAX);
        let gained = unix_ms.saturating_sub(then_ms).saturating_sub(elapsed);
        if gained > TOLERANCE_MS {
            self.jumps.push((now, gained));
        }
        self.jumps.retain(|(at, _)| now - *at < life_time);
        unix_ms.saturating_sub(self.jumps.iter().map(|(_, ms)| ms).sum())
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn a_jump_counts_only_after_one_life_time() {
        let (start, second) = (Stepper::new(1).clock().now(), Duration::from_secs(1));
        let mut jumps = ClockJumps::new(start, 1_000_000);
        let mut at =
            |seconds, unix_ms| jumps.correct(start + second * seconds, unix_ms, second * 60);
        assert_eq!(at(1, 1_001_900), 1_001_900);
        assert_eq!(at(2, 8_202_900), 1_002_900);
        assert_eq!(at(61, 8_261_900), 1_061_900);
        assert_eq!(at(62, 8_262_900), 8_262_900);
    }
}
