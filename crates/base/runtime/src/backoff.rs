//! Exponential backoff: the length of the pause between two attempts.
//!
//! It neither sleeps nor draws random numbers. Callers add the jitter and the deadline.

use std::time::Duration;

/// A pause that begins at `min`, and doubles with each failure up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The first pause.
    pub min: Duration,
    /// The longest pause.
    pub max: Duration,
}

impl Backoff {
    /// Returns the pause after this many failures in a row: zero after none, and `min` after one.
    #[must_use]
    pub fn pause_after(self, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else {
            return Duration::ZERO;
        };

        let factor = 2_u32.saturating_pow(doublings);
        self.min.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_from_the_minimum_to_the_maximum() {
        let backoff = Backoff {
            min: Duration::from_millis(10),
            max: Duration::from_millis(50),
        };

        let failures = [0, 1, 2, 3, 4, u32::MAX];
        let millis = failures.map(|count| backoff.pause_after(count).as_millis());

        assert_eq!(millis, [0, 10, 20, 40, 50, 50]);
    }
}
