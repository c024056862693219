//! Tells the log when the clock of this machine is far from that of the placement driver. Transactions and leases do not
//! depend on it; when raw keys expire does.

use txn_types::TimeStamp;

/// Timestamps run ahead by some seconds with each change of their leader.
const SKEW_MS_MAX: u64 = 60_000;

/// See the module.
#[derive(Default)]
pub(crate) struct ClockSkew {
    is_told: bool,
}

impl ClockSkew {
    /// Compares a fresh timestamp with the wall clock. It tells once, until they have agreed again.
    pub(crate) fn look(&mut self, ts: TimeStamp, unix_millis: u64) {
        let skew_ms = ts.physical().abs_diff(unix_millis);
        let is_far = skew_ms > SKEW_MS_MAX;
        if is_far && !self.is_told {
            tracing::warn!(
                seconds = skew_ms / 1_000,
                "the clocks of this machine and of the placement driver are apart, so raw keys may expire early or late: set them right"
            );
        }
        self.is_told = is_far;
    }
}

#[cfg(test)]
mod tests {
    use test_support::log::logged;

    use super::*;

    #[test]
    fn an_hour_either_way_is_told_once() {
        const HOUR_MS: u64 = 3_600_000;
        let mut skew = ClockSkew::default();
        let mut told =
            |hours| logged(|| skew.look(TimeStamp::compose(10 * HOUR_MS, 0), hours * HOUR_MS));
        for hours in [9, 11] {
            assert_eq!(told(10), "");
            assert!(told(hours).contains("set them right"));
            assert_eq!(told(hours), "");
        }
    }
}
