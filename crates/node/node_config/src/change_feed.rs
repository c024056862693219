//! The settings of change feeds and of log backup.

use std::time::Duration;

use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::checks::{duration_within, within};

/// The default quota is this fraction of the memory limit, within the bounds below.
const QUOTA_DIVISOR: u64 = 8;
/// With less, a consumer's quarter would not hold the largest write with its old values.
const DEFAULT_QUOTA_MIN: ReadableSize = ReadableSize::mb(128);
const DEFAULT_QUOTA_MAX: ReadableSize = ReadableSize::mb(512);

/// `[cdc]`: the change feed, which TiCDC and watches read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CdcConfig {
    /// Shortest interval between two resolved timestamps of a feed, which is the delay of an
    /// ordered watch. Each region of the feed on this store adds 0.1 ms, up to 1 s in all.
    pub min_ts_interval: ReadableDuration,
    /// Memory for the unsent changes and the tracked locks of all feeds and of log backup. One
    /// consumer may use a quarter. Beyond that it loses its subscriptions, and has to scan again.
    /// 0 means 1/8 of `memory-usage-limit`, from 128 to 512 MiB.
    pub sink_memory_quota: ReadableSize,
}

impl Default for CdcConfig {
    fn default() -> Self {
        CdcConfig {
            min_ts_interval: ReadableDuration(Duration::from_millis(100)),
            sink_memory_quota: ReadableSize(0),
        }
    }
}

impl CdcConfig {
    /// Returns the settings with the quota filled in, if that is derived from the memory limit.
    pub(crate) fn effective(&self, memory_limit: u64) -> CdcConfig {
        let mut config = self.clone();

        if config.sink_memory_quota.0 == 0 {
            let share = ReadableSize(memory_limit / QUOTA_DIVISOR);
            config.sink_memory_quota = share.clamp(DEFAULT_QUOTA_MIN, DEFAULT_QUOTA_MAX);
        }
        config
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        duration_within(
            problems,
            "cdc.min-ts-interval",
            &self.min_ts_interval,
            Duration::from_millis(10),
            Duration::from_secs(60),
        );

        if self.sink_memory_quota.0 != 0 {
            within(
                problems,
                "cdc.sink-memory-quota",
                &self.sink_memory_quota,
                &ReadableSize::mb(1),
                &ReadableSize::mb(1 << 20),
            );
        }
    }
}

/// `[log-backup]`: the continuous backup for restores to a point in time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct LogBackupConfig {
    /// Whether this store takes part in a log backup. If one store does not, none can be started.
    pub enable: bool,
    /// Longest interval between two flushes to the storage, which is about the age of the latest
    /// restorable point. Each flush with data writes three objects.
    pub max_flush_interval: ReadableDuration,
    /// A flush begins earlier when the changes have this size. The store buffers up to twice this,
    /// and at most an eighth of `memory-usage-limit`.
    pub file_size_limit: ReadableSize,
    /// Shortest interval between two digests of a region, with which `tikv-ctl` checks its log. A
    /// store spends at most 5 % of one thread on them. 0 turns them off.
    pub digest_interval: ReadableDuration,
}

impl Default for LogBackupConfig {
    fn default() -> Self {
        LogBackupConfig {
            enable: true,
            max_flush_interval: ReadableDuration(Duration::from_secs(10)),
            file_size_limit: ReadableSize::mb(64),
            digest_interval: ReadableDuration(Duration::from_secs(3600)),
        }
    }
}

impl LogBackupConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        duration_within(
            problems,
            "log-backup.max-flush-interval",
            &self.max_flush_interval,
            Duration::from_millis(500),
            Duration::from_secs(3600),
        );
        within(
            problems,
            "log-backup.file-size-limit",
            &self.file_size_limit,
            &ReadableSize::kb(64),
            &ReadableSize::mb(512),
        );
    }
}
