//! The settings of the resolved timestamp, on which stale reads depend.

use std::time::Duration;

use online_config::ReadableDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::checks::duration_within;

/// `[resolved-ts]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ResolvedTsConfig {
    /// Whether the leaders on this store advance the safe timestamps of their replicas. If not,
    /// only leaders serve stale reads.
    pub enable: bool,
    /// Interval between two advances. The safe timestamp lags by up to this time plus 0.4 s.
    pub advance_ts_interval: ReadableDuration,
}

impl Default for ResolvedTsConfig {
    fn default() -> Self {
        ResolvedTsConfig {
            enable: true,
            advance_ts_interval: ReadableDuration(Duration::from_secs(1)),
        }
    }
}

impl ResolvedTsConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let (low, high) = (Duration::from_millis(10), Duration::from_secs(3600));
        let key = "resolved-ts.advance-ts-interval";
        duration_within(problems, key, &self.advance_ts_interval, low, high);
    }
}
