//! The heartbeat interval and the support duration.

use std::time::Duration;

/// The longest support that a store grants, whatever a heartbeat requests. A restarted store has
/// forgotten the support that it granted, so it does not vote for this long.
pub const SUPPORT_DURATION_MAX: Duration = Duration::from_secs(1);

/// The default for the fraction by which one store's clock may run faster than another's.
///
/// NTP corrects the time by changing the rate of the monotonic clock too: chrony by up to 1/12, or
/// 8.3 %. A clock that it speeds up runs 13/11 as fast as one that it slows down, or 18.2 % faster.
pub const CLOCK_DRIFT_MAX: f64 = 0.2;

/// Timing of store liveness.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Interval between two liveness heartbeats to the same store. Default 100 ms.
    pub beat_interval: Duration,
    /// How long one heartbeat extends the receiver's support on a fast link. A store that is silent
    /// for longer loses its leaders. Measured delays extend it up to [`SUPPORT_DURATION_MAX`].
    /// Default 450 ms.
    pub support_duration: Duration,
    /// The fraction by which one store's clock may run faster than another's. Default 0.2.
    pub max_clock_drift: f64,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            beat_interval: Duration::from_millis(100),
            support_duration: Duration::from_millis(450),
            max_clock_drift: CLOCK_DRIFT_MAX,
        }
    }
}

impl Settings {
    /// Returns how long a store may rely on the support that one heartbeat has requested, counted
    /// from the time at which it sent the heartbeat.
    pub(crate) fn lease_duration_of(&self, requested: Duration) -> Duration {
        requested.div_f64(1.0 + self.max_clock_drift)
    }

    /// Returns all problems with these settings.
    #[must_use]
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, what: String| {
            if !holds {
                problems.push(what);
            }
        };
        require(
            self.beat_interval >= Duration::from_millis(10),
            "the liveness heartbeat interval must be at least 10 ms".to_owned(),
        );
        require(
            self.support_duration <= SUPPORT_DURATION_MAX,
            format!("the liveness timeout must not exceed {SUPPORT_DURATION_MAX:?}"),
        );
        require(
            self.support_duration >= self.beat_interval * 3,
            "the liveness timeout must be at least 3 heartbeat intervals, to survive 2 lost heartbeats".to_owned(),
        );
        require(
            (0.0..1.0).contains(&self.max_clock_drift),
            "the maximum clock drift must be at least 0 and less than 1".to_owned(),
        );
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validate_reports_all_problems() {
        assert_eq!(Settings::default().validate(), Vec::<String>::new());
        let problems = Settings {
            beat_interval: Duration::ZERO,
            support_duration: SUPPORT_DURATION_MAX * 2,
            max_clock_drift: f64::NAN,
        };
        assert_eq!(problems.validate().len(), 3);
        let short = Settings {
            support_duration: Duration::from_millis(299),
            ..Settings::default()
        };
        assert_eq!(short.validate().len(), 1);
    }
}
