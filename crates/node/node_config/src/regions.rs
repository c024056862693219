//! Region size limits. As in TiKV, the keys are in the `[coprocessor]` section.

use std::time::Duration;

use online_config::{ReadableDuration, ReadableSize};
use raftkv::SplitConfig;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::checks::within;
use super::raftstore::RaftstoreConfig;
use super::{Config, Problem};

/// `[coprocessor]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct CoprocessorConfig {
    /// A region is split when it reaches this size and is also larger than `region-split-size`.
    pub region_max_size: ReadableSize,
    /// Target size of the regions that a split creates.
    pub region_split_size: ReadableSize,
    /// A region is split when it reaches this number of keys and also has more than
    /// `region-split-keys`. Each MVCC version counts as a key, and raw keys do not count.
    pub region_max_keys: u64,
    /// Target number of keys in the regions that a split creates.
    pub region_split_keys: u64,
    /// Maximum number of regions that one split creates. The remainder is split in a later round.
    pub batch_split_limit: usize,
}

impl Default for CoprocessorConfig {
    fn default() -> Self {
        let split = SplitConfig::default();
        CoprocessorConfig {
            region_max_size: ReadableSize(split.max_bytes),
            region_split_size: ReadableSize(split.split_bytes),
            region_max_keys: split.max_keys,
            region_split_keys: split.split_keys,
            batch_split_limit: split.at_once,
        }
    }
}

impl CoprocessorConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let (low, high) = (ReadableSize::kb(1), ReadableSize::gb(1 << 20));
        for (key, value) in [
            ("coprocessor.region-max-size", &self.region_max_size),
            ("coprocessor.region-split-size", &self.region_split_size),
        ] {
            within(problems, key, value, &low, &high);
        }
        for (key, value) in [
            ("coprocessor.region-max-keys", &self.region_max_keys),
            ("coprocessor.region-split-keys", &self.region_split_keys),
        ] {
            within(problems, key, value, &1, &(1 << 40));
        }
        let key = "coprocessor.batch-split-limit";
        within(problems, key, &self.batch_split_limit, &1, &1000);
    }
}

/// Bounds of the split check interval.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

impl Config {
    /// Returns the configuration of automatic splits.
    pub fn split(&self) -> SplitConfig {
        let CoprocessorConfig {
            region_max_size,
            region_split_size,
            region_max_keys,
            region_split_keys,
            batch_split_limit,
        } = self.coprocessor;
        let RaftstoreConfig {
            split_region_check_tick_interval: ReadableDuration(interval),
            region_split_check_diff,
            ..
        } = self.raftstore;
        SplitConfig {
            split_bytes: region_split_size.0,
            max_bytes: region_max_size.max(region_split_size).0,
            split_keys: region_split_keys,
            max_keys: region_max_keys.max(region_split_keys),
            at_once: batch_split_limit,
            interval: interval.clamp(INTERVAL_MIN, INTERVAL_MAX),
            diff_bytes: region_split_check_diff.0,
        }
    }
}
