//! Warns when the local clock is far from PD's. Transactions and leases do not depend on the wall
//! clock, but the expiry of raw keys does.

use txn_types::TimeStamp;

/// The TSO jumps ahead by a few seconds with each change of the PD leader.
const SKEW_MS_MAX: u64 = 60_000;

/// Remembers whether the current clock skew has been logged.
#[derive(Default)]
pub(crate) struct ClockSkew {
    is_logged: bool,
}

impl ClockSkew {
    /// Compares a fresh timestamp with the wall clock. Warns once, until the clocks agree again.
    pub(crate) fn check(&mut self, ts: TimeStamp, unix_millis: u64) {
        let skew_ms = ts.physical().abs_diff(unix_millis);
        let is_far = skew_ms > SKEW_MS_MAX;
        if is_far && !self.is_logged {
            tracing::warn!(
                seconds = skew_ms / 1_000,
                "clock skew between this machine and PD, raw keys may expire early or late: synchronize the clocks"
            );
        }
        self.is_logged = is_far;
    }
}

#[cfg(test)]
mod tests {
    use test_tools::log::logged;

    use super::*;

    #[test]
    fn skew_of_an_hour_in_either_direction_is_logged_once() {
        const HOUR_MS: u64 = 3_600_000;
        let mut skew = ClockSkew::default();
        let mut log_at =
            |hours| logged(|| skew.check(TimeStamp::compose(10 * HOUR_MS, 0), hours * HOUR_MS));
        for hours in [9, 11] {
            assert_eq!(log_at(10), "");
            assert!(log_at(hours).contains("synchronize the clocks"));
            assert_eq!(log_at(hours), "");
        }
    }
}
