//! The `[storage]` sections: the data directory, the API version and the block cache.

use std::path::PathBuf;
use std::time::Duration;

use api_version::ApiVersion;
use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::checks::{duration_within, within};
use crate::share::size_or_share;

/// `[storage]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct StorageConfig {
    /// Path of the data directory. Only one server at a time may use it.
    pub data_dir: PathBuf,
    /// API version, which determines the encoding of keys and values: 1 or 2. With 2, keys carry
    /// their mode and keyspace, so raw data, transactional data and TiDB can share a cluster; it
    /// requires `enable-ttl`. The API version of a data directory can change only while it holds no
    /// data that the versions encode differently.
    pub api_version: u8,
    /// Whether raw values may have a time to live (TTL). With `api-version = 1`, enabling it
    /// restricts the store to raw requests.
    pub enable_ttl: bool,
    /// Interval at which a store with `api-version = 1` and `enable-ttl` scans for expired values
    /// to reclaim their space. Reads never return expired values. Shorten it if TTLs are minutes
    /// and the disk is small.
    pub ttl_check_poll_interval: ReadableDuration,
    /// Disk space that writes leave free for the work that reclaims space. Below it new data is
    /// rejected with `disk_full`, and below an eighth of it deletions are rejected too. Reads
    /// continue, and writes resume when space is freed. The reserve is capped at a tenth of the
    /// disk, but a very small disk keeps up to 160 MiB for compactions. 0 disables the check, so
    /// writes fail when the disk is full.
    pub reserve_space: ReadableSize,
    /// The RocksDB block cache.
    pub block_cache: BlockCacheConfig,
    /// Transactions.
    #[serde(flatten)]
    pub storage: storage::Config,
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig {
            data_dir: PathBuf::from("./tikv-data"),
            api_version: 1,
            enable_ttl: false,
            ttl_check_poll_interval: ReadableDuration::hours(12),
            reserve_space: ReadableSize::gb(2),
            block_cache: BlockCacheConfig::default(),
            storage: storage::Config::default(),
        }
    }
}

impl StorageConfig {
    /// Returns the API version of keys and values. The configuration must be valid.
    pub fn format(&self) -> ApiVersion {
        match (self.api_version, self.enable_ttl) {
            (2, _) => ApiVersion::V2,
            (_, true) => ApiVersion::V1ttl,
            (_, false) => ApiVersion::V1,
        }
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        if self.data_dir.as_os_str().is_empty() {
            problems.push(Problem::new(
                "storage.data-dir",
                "\"\"",
                "must name a directory",
            ));
        }
        within(problems, "storage.api-version", &self.api_version, &1, &2);
        if self.api_version == 2 && !self.enable_ttl {
            let allowed =
                "must be true with storage.api-version = 2, where values may always expire";
            problems.push(Problem::new("storage.enable-ttl", "false", allowed));
        }
        duration_within(
            problems,
            "storage.ttl-check-poll-interval",
            &self.ttl_check_poll_interval,
            Duration::from_secs(1),
            Duration::from_secs(365 * 24 * 3600),
        );
        if let Err(found) = self.storage.validate() {
            problems.extend(found.into_iter().map(|problem| Problem {
                key: format!("storage.{}", problem.key),
                value: problem.value,
                allowed: format!("must be {}", problem.allowed),
            }));
        }
    }
}

/// `[storage.block-cache]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct BlockCacheConfig {
    /// Capacity of the RocksDB block cache. 0 derives it from `memory-usage-limit`; a percentage
    /// such as `"45%"` is a share of the machine's memory. Memory is allocated only as the cache
    /// fills.
    #[serde(deserialize_with = "size_or_share")]
    pub capacity: ReadableSize,
}
