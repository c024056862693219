//! The settings that [`Config`](super::Config) has no field for. Every new setting goes here.
//!
//! `Config` and its sections are exhaustive: a new field would break each program that builds one
//! with a literal. The structs of this file are `#[non_exhaustive]`, so they may grow. They mirror
//! the sections of the file, and a section may have keys on both sides: `server.addr` is a field of
//! `Config`, and `server.status-max-body-size` one of [`ExtraConfig`].

use std::collections::BTreeSet;

use api_version::ApiVersion;
use online_config::{OnlineConfig, ReadableDuration, ReadableSize};
use serde::{Deserialize, Serialize};

use super::sections::within;
use super::{ApiConfig, CdcConfig, LogBackupConfig, Problem, StorageConfig};

/// Leaves room for the `POST /config` that raises the limit again.
const STATUS_BODY_SIZE_MIN: ReadableSize = ReadableSize::kb(1);
/// Each connection of the status server may buffer one body, outside the memory plan.
const STATUS_BODY_SIZE_MAX: ReadableSize = ReadableSize::mb(1);

/// A smaller blob would save too little to pay for its blob index and its extra read.
const BLOB_SIZE_MIN: ReadableSize = ReadableSize::kb(1);

/// At this rate a pass over 100 GiB takes 19 days.
const SCRUB_RATE_MIN: ReadableSize = ReadableSize::kb(64);

/// The settings of a node beyond those of [`Config`](super::Config).
///
/// Start from the defaults, assign fields, and pass the result to `NodeBuilder::extra_config`.
///
/// # Examples
///
/// ```
/// use online_config::ReadableSize;
/// use node_config::ExtraConfig;
///
/// let mut extra = ExtraConfig::default();
/// extra.server.status_max_body_size = ReadableSize::kb(256);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraConfig {
    /// More keys of `[server]`.
    pub server: ExtraServerConfig,
    /// The HTTP API for keys, transactions and watches.
    pub api: ApiConfig,
    /// More keys of `[raftstore]`.
    pub raftstore: ExtraRaftstoreConfig,
    /// More keys of `[split]`.
    pub split: ExtraSplitConfig,
    /// More keys of `[rocksdb]`.
    pub rocksdb: ExtraRocksdbConfig,
    /// The change feed, which TiCDC and watches read.
    pub cdc: CdcConfig,
    /// The continuous backup for restores to a point in time.
    pub log_backup: LogBackupConfig,
    /// More keys of `[gc]`.
    pub gc: ExtraGcConfig,
    /// More keys of `[security]`.
    pub security: ExtraSecurityConfig,
}

/// The keys that `POST /config` can change. Each is applied by the component that subscribed to it.
impl OnlineConfig for ExtraConfig {
    const ONLINE_KEYS: &'static [&'static str] = &[
        "cdc.min-ts-interval",
        "cdc.sink-memory-quota",
        "gc.ratio-threshold",
        "log-backup.digest-interval",
        "log-backup.file-size-limit",
        "log-backup.max-flush-interval",
        "server.status-max-body-size",
        "split.cpu-threshold",
    ];
}

impl ExtraConfig {
    pub(crate) fn validate(&self, storage: &StorageConfig, problems: &mut Vec<Problem>) {
        self.server.validate(problems);
        self.api.validate(storage, problems);
        self.split.validate(problems);
        self.cdc.validate(problems);
        self.log_backup.validate(problems);
        self.rocksdb.validate(storage, problems);
    }
}

/// The keys of `[server]` beyond those of [`ServerConfig`](super::ServerConfig).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraServerConfig {
    /// Maximum size of a request body on the status server, from 1 KiB to 1 MiB. A larger request
    /// fails with status 413. Raise it if a profiler sends more addresses to `/debug/pprof/symbol`
    /// than fit.
    pub status_max_body_size: ReadableSize,
    /// Whether this store exchanges Raft messages with other stores as plain frames, through their
    /// status ports. That takes less CPU than gRPC, which remains in use wherever a status port
    /// cannot be reached, and without store liveness. Turn it off if these messages must stay on
    /// the gRPC port, for example because a tunnel encrypts only that one.
    pub enable_links: bool,
    /// Whether the servers of `pd.initial-cluster` found their cluster only after `tikv-ctl init`.
    /// Set it on all of them, so that they do not serve an empty cluster if all lose their disks.
    pub wait_for_init: bool,
}

impl Default for ExtraServerConfig {
    fn default() -> Self {
        ExtraServerConfig {
            status_max_body_size: ReadableSize::kb(64),
            enable_links: true,
            wait_for_init: false,
        }
    }
}

impl ExtraServerConfig {
    fn validate(&self, problems: &mut Vec<Problem>) {
        within(
            problems,
            "server.status-max-body-size",
            &self.status_max_body_size,
            &STATUS_BODY_SIZE_MIN,
            &STATUS_BODY_SIZE_MAX,
        );
    }
}

/// The keys of `[raftstore]` beyond those of [`RaftstoreConfig`](super::RaftstoreConfig).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraRaftstoreConfig {
    /// A Raft thread writes its log and applies entries itself, which takes the least CPU, until
    /// its rounds keep taking longer than this. It then uses the pools of `store-io-pool-size` and
    /// `apply-pool-size`. With 0 it always uses them, so that no write waits for the sync of
    /// another before it is replicated.
    pub max_inline_round_time: ReadableDuration,
}

impl Default for ExtraRaftstoreConfig {
    fn default() -> Self {
        ExtraRaftstoreConfig {
            max_inline_round_time: ReadableDuration::millis(1),
        }
    }
}

/// The keys of `[split]` beyond those of [`LoadSplitConfig`](super::LoadSplitConfig).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraSplitConfig {
    /// Regions are split by load only while a gRPC thread or the whole process uses this share of
    /// its CPU, or while reads queue up in the read pool. From 0 to 1. With 0 they are split
    /// however idle the store is.
    pub cpu_threshold: f64,
}

impl Default for ExtraSplitConfig {
    fn default() -> Self {
        ExtraSplitConfig { cpu_threshold: 0.8 }
    }
}

impl ExtraSplitConfig {
    fn validate(&self, problems: &mut Vec<Problem>) {
        if !(0.0..=1.0).contains(&self.cpu_threshold) {
            let value = self.cpu_threshold.to_string();
            problems.push(Problem::new(
                "split.cpu-threshold",
                &value,
                "must be from 0 to 1",
            ));
        }
    }
}

/// The keys of `[gc]` beyond those of [`gc::Config`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraGcConfig {
    /// A negative value stops this store from removing old versions, which `br restore point`
    /// needs while it replays a log. Only the sign matters: all other values mean the same.
    pub ratio_threshold: f64,
}

impl Default for ExtraGcConfig {
    fn default() -> Self {
        ExtraGcConfig {
            ratio_threshold: 1.1,
        }
    }
}

/// The keys of `[security]` beyond those of [`SecurityConfig`](super::SecurityConfig).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraSecurityConfig {
    /// Common names or subject alternative names in the certificates of the other stores and PD
    /// members. Once the cluster enforces roles, only these may act as its servers, and they may do
    /// everything. The common name of this server's own certificate always counts.
    pub node_names: BTreeSet<String>,
    /// Encryption at rest.
    pub encryption: encryption::Config,
}

impl ExtraSecurityConfig {
    pub(crate) fn validate(&self, tls: &security::Config, problems: &mut Vec<Problem>) {
        problems.extend(encryption_problems(&self.encryption));

        if !self.node_names.is_empty() && !tls.is_enabled() {
            problems.push(Problem::new(
                "security.node-names",
                &format!("{:?}", self.node_names),
                "without ca-path, cert-path and key-path no server presents a certificate",
            ));
        }
    }
}

/// Returns the invalid settings, under their full keys.
pub fn encryption_problems(settings: &encryption::Config) -> Vec<Problem> {
    let with_section = |problem: online_config::ConfigProblem| {
        let key = format!("security.encryption.{}", problem.key);
        Problem::new(&key, &problem.value, problem.allowed)
    };

    settings.validate().into_iter().map(with_section).collect()
}

/// The keys of `[rocksdb]` beyond those of [`engine_rocks::Config`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExtraRocksdbConfig {
    /// Values of at least this size are stored in blob files, which compactions do not rewrite.
    /// That saves disk writes and CPU, but they are compressed less and their space is freed later.
    /// At least 1 KiB; 0 keeps new values in the SSTs. A store with TTLs or API V2 has no blobs.
    pub min_blob_size: ReadableSize,
    /// The pause between two passes of the scrub, which reads all data to find damaged files that
    /// no client reads. The first pass begins at most 10 minutes after the start. 0 turns it off.
    pub scrub_interval: ReadableDuration,
    /// The bytes of keys and values that the scrub reads in a second. At least 64 KiB. With the
    /// default, a pass over 1 TiB takes three days.
    pub scrub_bytes_per_sec: ReadableSize,
}

impl Default for ExtraRocksdbConfig {
    fn default() -> Self {
        ExtraRocksdbConfig {
            min_blob_size: ReadableSize::kb(32),
            scrub_interval: ReadableDuration::hours(24),
            scrub_bytes_per_sec: ReadableSize::mb(4),
        }
    }
}

impl ExtraRocksdbConfig {
    /// Returns `None` if blob files are off. They are wherever values can expire, because the
    /// compaction filter that drops expired values sees no blobs.
    pub(crate) fn min_blob_bytes(&self, storage: &StorageConfig) -> Option<u64> {
        let bytes = self.min_blob_size.0;

        (bytes > 0 && storage.format() == ApiVersion::V1).then_some(bytes)
    }

    fn validate(&self, storage: &StorageConfig, problems: &mut Vec<Problem>) {
        if self.scrub_bytes_per_sec.0 < SCRUB_RATE_MIN.0 {
            problems.push(Problem::new(
                "rocksdb.scrub-bytes-per-sec",
                &self.scrub_bytes_per_sec.to_string(),
                "must be at least 64KiB; rocksdb.scrub-interval = \"0s\" turns the scrub off",
            ));
        }

        let default_size = ExtraRocksdbConfig::default().min_blob_size;
        if self.min_blob_size.0 == 0 || self.min_blob_size == default_size {
            return;
        }

        let requirement = match self.min_blob_bytes(storage) {
            None => "has no effect with storage.enable-ttl or API V2; remove it",
            Some(bytes) if bytes < BLOB_SIZE_MIN.0 => "must be 0 or at least 1KiB",
            Some(_) => return,
        };

        let value = self.min_blob_size.to_string();
        problems.push(Problem::new("rocksdb.min-blob-size", &value, requirement));
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::NodeConfig;

    #[test_case("" => Ok(Some(32 << 10)); "default")]
    #[test_case("rocksdb.min-blob-size = '4KiB'" => Ok(Some(4 << 10)); "set")]
    #[test_case("rocksdb.min-blob-size = 0" => Ok(None); "off")]
    #[test_case("storage.enable-ttl = true" => Ok(None); "default with TTL")]
    #[test_case("storage.enable-ttl = true\nrocksdb.min-blob-size = '4KiB'" => Err(()); "with TTL")]
    #[test_case("rocksdb.min-blob-size = 100" => Err(()); "too small")]
    fn min_blob_bytes(file: &str) -> Result<Option<u64>, ()> {
        let config = NodeConfig::from_toml(file).map_err(drop)?.config;
        if !config.validate().is_empty() {
            return Err(());
        }

        Ok(config.extra.rocksdb.min_blob_bytes(&config.base.storage))
    }
}
