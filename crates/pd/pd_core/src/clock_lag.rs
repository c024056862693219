//! Detects that the system clock is behind the TSO. Timestamps then advance at half speed until the
//! clock catches up, so locks of dead clients take longer to expire.

use std::time::Duration;

use runtime::Instant;

use crate::tso::BOUND_AHEAD_MS;

/// After a restart the TSO is ahead of the clock by at most the previous run's window, which passes
/// in as much time. Only a larger lag is logged.
const WARN_FROM_MS: u64 = BOUND_AHEAD_MS + 1_000;
/// The interval between repeated warnings.
const REMIND_AFTER: Duration = Duration::from_secs(600);

/// Decides when a clock lag is logged.
#[derive(Debug, Default)]
pub(crate) struct ClockLag {
    warned_at: Option<Instant>,
}

/// The state of the system clock relative to the TSO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lag {
    /// The clock is not behind.
    None,
    /// The clock is behind, and that was logged recently.
    Known,
    /// The clock is behind, and a warning is due.
    Warn,
    /// The clock has caught up since the last warning.
    Over,
}

impl ClockLag {
    /// Records by how much the TSO is ahead of the clock.
    pub(crate) fn observe(&mut self, ahead_ms: u64, now: Instant) -> Lag {
        if ahead_ms < WARN_FROM_MS {
            return match self.warned_at.take() {
                Some(_) => Lag::Over,
                None => Lag::None,
            };
        }
        if self
            .warned_at
            .is_some_and(|warned_at| now < warned_at + REMIND_AFTER)
        {
            return Lag::Known;
        }
        self.warned_at = Some(now);
        Lag::Warn
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn lag_is_logged_once_then_periodically_and_when_it_ends() {
        let start = Stepper::new(1).clock().now();
        let mut lag = ClockLag::default();
        let observed = [
            (0, 0),
            (1, BOUND_AHEAD_MS),
            (2, 3_600_000),
            (3, 3_600_000),
            (601, 3_000_000),
            (602, 2_999_000),
            (700, 5_000),
            (701, 5_000),
        ]
        .into_iter()
        .map(|(second, ahead_ms)| lag.observe(ahead_ms, start + Duration::from_secs(second)));
        let observed: Vec<Lag> = observed.collect();
        let expected = [
            Lag::None,
            Lag::None,
            Lag::Warn,
            Lag::Known,
            Lag::Known,
            Lag::Warn,
            Lag::Over,
            Lag::None,
        ];
        assert_eq!(observed, expected);
    }
}
