//! GC settings, with TiKV's names where a key has the same meaning. Every setting must be used.

use online_config::{ConfigProblem, ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bounds of the interval between safe point polls.
const POLL_INTERVAL_MIN: ReadableDuration = ReadableDuration::millis(100);
const POLL_INTERVAL_MAX: ReadableDuration = ReadableDuration::hours(1);

/// Garbage collection (GC) of obsolete MVCC versions on a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Config {
    /// Number of keys that GC scans in one step, after which it pauses for three times the duration
    /// of the step. Lower it if GC slows down other requests.
    pub batch_keys: usize,
    /// Maximum bytes of deletions that GC writes per second; `0KiB` means no limit. Set it if GC
    /// keeps the disk busy for long periods.
    pub max_write_bytes_per_sec: ReadableSize,
    /// Also remove obsolete versions during the engine's regular compactions.
    pub enable_compaction_filter: bool,
    /// Interval at which the GC safe point is polled from PD.
    pub poll_interval: ReadableDuration,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            batch_keys: 512,
            max_write_bytes_per_sec: ReadableSize(0),
            enable_compaction_filter: true,
            poll_interval: ReadableDuration::secs(10),
        }
    }
}

impl Config {
    /// Returns every setting that is out of range.
    pub fn validate(&self) -> Result<(), Vec<ConfigProblem>> {
        let mut problems = Vec::new();
        if self.batch_keys == 0 {
            problems.push(ConfigProblem {
                key: "batch-keys",
                value: self.batch_keys.to_string(),
                allowed: "at least 1".to_owned(),
            });
        }
        if !(POLL_INTERVAL_MIN..=POLL_INTERVAL_MAX).contains(&self.poll_interval) {
            problems.push(ConfigProblem {
                key: "poll-interval",
                value: self.poll_interval.to_string(),
                allowed: format!("from {POLL_INTERVAL_MIN} to {POLL_INTERVAL_MAX}"),
            });
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_every_problem_is_reported() {
        assert_eq!(Config::default().validate(), Ok(()));
        let config = Config {
            batch_keys: 0,
            poll_interval: ReadableDuration::millis(99),
            ..Config::default()
        };
        let problems = config.validate().unwrap_err();
        let keys: Vec<_> = problems.iter().map(|problem| problem.key).collect();
        assert_eq!(keys, ["batch-keys", "poll-interval"]);
    }
}
