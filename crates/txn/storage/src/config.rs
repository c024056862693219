//! Configuration of the storage layer. A key has TiKV's name where the meaning is the same.
//! Must never: hold a setting that is not used.

use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bounds on the number of shards of the latch table.
const SCHEDULER_CONCURRENCY_MIN: usize = 1;
const SCHEDULER_CONCURRENCY_MAX: usize = 2 * 1024 * 1024;

/// Bounds on `max-key-size`: a key must fit comfortably into one index entry of the engine.
const MAX_KEY_SIZE_MIN: u64 = 9;
const MAX_KEY_SIZE_MAX: u64 = 64 * 1024;

/// Minimum pending write threshold: a command series and its current command must fit alongside
/// other commands.
const PENDING_WRITE_THRESHOLD_MIN: ReadableSize = ReadableSize::mb(1);

/// Minimum drift. The store fetches a timestamp from PD every 15 s; with a smaller drift,
/// well-behaved clients would force additional fetches.
const MAX_DRIFT_MIN: ReadableDuration = ReadableDuration::secs(20);

/// Fallbacks for callers that do not derive these limits from the machine's memory.
const PENDING_WRITE_THRESHOLD: ReadableSize = ReadableSize::mb(100);
const MEMORY_QUOTA: ReadableSize = ReadableSize::mb(256);

/// The action to take on a timestamp that PD cannot have allocated yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ActionOnInvalidUpdate {
    /// Reject the request. TiKV's value `panic` is accepted as an alias: a request never crashes
    /// this server.
    #[default]
    #[serde(alias = "panic")]
    Error,
    /// Log a warning and serve the request.
    Log,
}

impl From<ActionOnInvalidUpdate> for concurrency_manager::InvalidMaxTsAction {
    fn from(action: ActionOnInvalidUpdate) -> Self {
        match action {
            ActionOnInvalidUpdate::Error => Self::Error,
            ActionOnInvalidUpdate::Log => Self::Log,
        }
    }
}

/// The `[storage.max-ts]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct MaxTsConfig {
    /// Action on a timestamp that PD has not reached: `error` or `log`. Use `log` only to keep
    /// serving a client with a broken clock while it is being repaired.
    #[schemars(with = "String")]
    pub action_on_invalid_update: ActionOnInvalidUpdate,
    /// How far the timestamp of a follower read may be ahead of PD's time, as the leader knows it.
    /// At least 20s. The timestamp of a client's own request may be 0.1 s ahead.
    pub max_drift: ReadableDuration,
}

impl Default for MaxTsConfig {
    fn default() -> Self {
        Self {
            action_on_invalid_update: ActionOnInvalidUpdate::default(),
            max_drift: ReadableDuration::secs(60),
        }
    }
}

/// The `[storage.flow-control]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct FlowControlConfig {
    /// Whether to throttle writes before the engine stalls them. If disabled, only the engine's own
    /// write stall remains, which stops all writers at once.
    pub enable: bool,
    /// Number of immutable memtables in a column family at which writes are throttled. Half of the
    /// engine's limit (`rocksdb.*.max-write-buffer-number`) is used instead if that is lower. Must
    /// be above 0.
    pub memtables_threshold: u64,
    /// Number of L0 files in a column family at which writes are throttled. Capped at 24, three
    /// quarters of the engine's limit. Must be above 0. A higher value absorbs bursts, but slows
    /// reads while they last.
    pub l0_files_threshold: u64,
    /// Pending compaction bytes in a column family at which writes are throttled.
    pub soft_pending_compaction_bytes_limit: ReadableSize,
    /// Pending compaction bytes in a column family at which new data is rejected with
    /// `server is busy`; commits and rollbacks continue. Must be above
    /// `soft-pending-compaction-bytes-limit`.
    pub hard_pending_compaction_bytes_limit: ReadableSize,
}

impl Default for FlowControlConfig {
    fn default() -> Self {
        Self {
            enable: true,
            memtables_threshold: 5,
            l0_files_threshold: 20,
            soft_pending_compaction_bytes_limit: ReadableSize::gb(192),
            hard_pending_compaction_bytes_limit: ReadableSize::gb(1024),
        }
    }
}

/// The `[storage]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Config {
    /// Number of shards of the latch table, rounded up to a power of two and capped at 256.
    /// Commands on different keys never wait for each other's latches, whatever the value; only
    /// lookups within a shard are serialized.
    pub scheduler_concurrency: usize,
    /// Limit on the bytes of write commands that are admitted and not finished; above it new
    /// commands fail with `scheduler is busy`. Commands that finish transactions have a separate
    /// budget of the same size. 0 derives the limit from `memory-usage-limit`, or means 100 MiB
    /// when the storage is embedded without a server.
    pub scheduler_pending_write_threshold: ReadableSize,
    /// Memory quota for all in-flight requests: their keys and values, and the results that reads
    /// have collected. Above it new requests fail with `memory quota exceeded`; commands that
    /// finish transactions may exceed it by one eighth. 0 derives the quota from
    /// `memory-usage-limit`, or means 256 MiB when the storage is embedded without a server.
    pub memory_quota: ReadableSize,
    /// Number of threads that run write commands. 0 derives it from the CPU count: 8 with at least
    /// 32 cores, 4 with at least 16, otherwise half the cores and at least one.
    pub scheduler_worker_pool_size: usize,
    /// Maximum key size. It applies to the encoded key in transactions and to the plain key in
    /// RawKV.
    pub max_key_size: ReadableSize,
    /// Maximum bytes that one request may write (keys and values of the resulting write batch). The
    /// default is the maximum size of a Raft entry. A higher value lets one request delay all
    /// requests behind it. TiKV's `raftstore.raft-entry-max-size` also sets it.
    pub max_write_size: ReadableSize,
    /// Maximum memory for the result of one read, including an overhead of 128 bytes per pair. A
    /// larger read fails with `max read size exceeded` instead of exhausting memory. The default is
    /// the largest message that the Java client accepts. Capped at seven eighths of `memory-quota`.
    /// A larger coprocessor result does not fail: such requests run one at a time.
    pub max_read_size: ReadableSize,
    /// Maximum number of queued reads per thread of the read pool; above it new reads fail with
    /// `scheduler is busy`.
    pub max_read_tasks_per_worker: usize,
    /// Whether to respond to an async commit or 1PC prewrite as soon as its write is committed,
    /// before it is applied. Enable it if applying replicated writes is slow; a single store gains
    /// nothing.
    pub enable_async_apply_prewrite: bool,
    /// Handling of timestamps that are ahead of the TSO.
    pub max_ts: MaxTsConfig,
    /// Thresholds at which writes are throttled.
    pub flow_control: FlowControlConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            scheduler_concurrency: 524_288,
            scheduler_pending_write_threshold: ReadableSize(0),
            memory_quota: ReadableSize(0),
            scheduler_worker_pool_size: 0,
            max_key_size: ReadableSize::kb(8),
            max_write_size: ReadableSize::mb(8),
            max_read_size: ReadableSize::mb(512),
            max_read_tasks_per_worker: 2000,
            enable_async_apply_prewrite: false,
            max_ts: MaxTsConfig::default(),
            flow_control: FlowControlConfig::default(),
        }
    }
}

/// A setting with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("storage.{key} = {value}: must be {allowed}")]
pub struct ConfigProblem {
    /// The key, without the prefix `storage.`.
    pub key: &'static str,
    /// The rejected value.
    pub value: String,
    /// A description of the allowed values.
    pub allowed: String,
}

impl Config {
    /// Checks the configuration, and returns every setting that is out of range as the error.
    ///
    /// # Examples
    ///
    /// ```
    /// use online_config::ReadableSize;
    /// use storage::Config;
    ///
    /// let mut config = Config::default();
    /// assert!(config.validate().is_ok());
    ///
    /// config.max_key_size = ReadableSize::mb(1);
    /// let problems = config.validate().unwrap_err();
    /// assert!(problems.iter().any(|problem| problem.key == "max-key-size"));
    /// ```
    pub fn validate(&self) -> Result<(), Vec<ConfigProblem>> {
        let mut problems = Vec::new();
        let mut require = |ok: bool, key, value: String, allowed: String| {
            if !ok {
                problems.push(ConfigProblem {
                    key,
                    value,
                    allowed,
                });
            }
        };
        require(
            (SCHEDULER_CONCURRENCY_MIN..=SCHEDULER_CONCURRENCY_MAX)
                .contains(&self.scheduler_concurrency),
            "scheduler-concurrency",
            self.scheduler_concurrency.to_string(),
            format!("from {SCHEDULER_CONCURRENCY_MIN} to {SCHEDULER_CONCURRENCY_MAX}"),
        );
        require(
            self.scheduler_pending_write_threshold.0 == 0
                || self.scheduler_pending_write_threshold >= PENDING_WRITE_THRESHOLD_MIN,
            "scheduler-pending-write-threshold",
            self.scheduler_pending_write_threshold.to_string(),
            format!("0 or at least {PENDING_WRITE_THRESHOLD_MIN}"),
        );
        let quota_min = ReadableSize(self.max_write_size.0.saturating_mul(2));
        require(
            self.memory_quota.0 == 0 || self.memory_quota >= quota_min,
            "memory-quota",
            self.memory_quota.to_string(),
            format!("0 or at least {quota_min}, twice storage.max-write-size"),
        );
        require(
            (MAX_KEY_SIZE_MIN..=MAX_KEY_SIZE_MAX).contains(&self.max_key_size.0),
            "max-key-size",
            self.max_key_size.to_string(),
            format!("from {MAX_KEY_SIZE_MIN} B to {MAX_KEY_SIZE_MAX} B"),
        );
        require(
            self.max_write_size.0 > self.max_key_size.0,
            "max-write-size",
            self.max_write_size.to_string(),
            "above storage.max-key-size".to_owned(),
        );
        require(
            self.max_read_size.0 >= self.max_write_size.0,
            "max-read-size",
            self.max_read_size.to_string(),
            "at least storage.max-write-size, so that written data can be read back".to_owned(),
        );
        require(
            self.max_read_tasks_per_worker > 0,
            "max-read-tasks-per-worker",
            self.max_read_tasks_per_worker.to_string(),
            "above 0".to_owned(),
        );
        require(
            self.max_ts.max_drift >= MAX_DRIFT_MIN,
            "max-ts.max-drift",
            self.max_ts.max_drift.to_string(),
            format!("at least {MAX_DRIFT_MIN}"),
        );
        let flow = &self.flow_control;
        for (key, threshold) in [
            ("flow-control.memtables-threshold", flow.memtables_threshold),
            ("flow-control.l0-files-threshold", flow.l0_files_threshold),
        ] {
            require(
                threshold > 0,
                key,
                threshold.to_string(),
                "above 0".to_owned(),
            );
        }
        let (soft, hard) = (
            flow.soft_pending_compaction_bytes_limit,
            flow.hard_pending_compaction_bytes_limit,
        );
        require(
            soft.0 > 0,
            "flow-control.soft-pending-compaction-bytes-limit",
            soft.to_string(),
            "above 0".to_owned(),
        );
        require(
            hard > soft,
            "flow-control.hard-pending-compaction-bytes-limit",
            hard.to_string(),
            format!("above storage.flow-control.soft-pending-compaction-bytes-limit, {soft}"),
        );
        if problems.is_empty() {
            Ok(())
        } else {
            Err(problems)
        }
    }

    /// Returns the limit on the bytes of pending write commands.
    pub fn pending_write_bytes(&self) -> usize {
        bytes_or(
            self.scheduler_pending_write_threshold,
            PENDING_WRITE_THRESHOLD,
        )
    }

    /// Returns the memory quota for in-flight requests, in bytes.
    pub(crate) fn memory_quota_bytes(&self) -> usize {
        bytes_or(self.memory_quota, MEMORY_QUOTA)
    }

    /// Returns the limit on the result size of one read, in bytes.
    ///
    /// The limit is capped so that a result fits into an idle quota together with the requests
    /// themselves. Otherwise a read that can never fit would fail with a retryable error.
    pub fn max_read_bytes(&self) -> usize {
        let quota = self.memory_quota_bytes();
        usize::try_from(self.max_read_size.0)
            .unwrap_or(usize::MAX)
            .min(quota - quota / 8)
    }

    /// Returns the number of threads of the scheduler pool on a machine with `cores` cores.
    pub fn scheduler_threads(&self, cores: usize) -> usize {
        match (self.scheduler_worker_pool_size, cores) {
            (0, 32..) => 8,
            (0, 16..) => 4,
            (0, cores) => (cores / 2).max(1),
            (set, _) => set,
        }
    }
}

/// Returns `set`, or `default` if `set` is zero.
fn bytes_or(set: ReadableSize, default: ReadableSize) -> usize {
    let size = if set.0 == 0 { default } else { set };
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Config::default().validate(), Ok(()));
    }

    #[test]
    fn every_problem_is_reported() {
        let config = Config {
            scheduler_concurrency: 0,
            scheduler_pending_write_threshold: ReadableSize(1),
            memory_quota: ReadableSize(1),
            max_key_size: ReadableSize(1),
            max_write_size: ReadableSize(1),
            max_read_size: ReadableSize(0),
            max_read_tasks_per_worker: 0,
            max_ts: MaxTsConfig {
                max_drift: ReadableDuration::secs(19),
                ..MaxTsConfig::default()
            },
            flow_control: FlowControlConfig {
                memtables_threshold: 0,
                l0_files_threshold: 0,
                soft_pending_compaction_bytes_limit: ReadableSize(0),
                hard_pending_compaction_bytes_limit: ReadableSize(0),
                ..FlowControlConfig::default()
            },
            ..Config::default()
        };
        let problems = config.validate().unwrap_err();
        let keys: Vec<_> = problems.iter().map(|problem| problem.key).collect();
        assert_eq!(
            keys,
            [
                "scheduler-concurrency",
                "scheduler-pending-write-threshold",
                "memory-quota",
                "max-key-size",
                "max-write-size",
                "max-read-size",
                "max-read-tasks-per-worker",
                "max-ts.max-drift",
                "flow-control.memtables-threshold",
                "flow-control.l0-files-threshold",
                "flow-control.soft-pending-compaction-bytes-limit",
                "flow-control.hard-pending-compaction-bytes-limit"
            ]
        );
        assert_eq!(
            problems[0].to_string(),
            "storage.scheduler-concurrency = 0: must be from 1 to 2097152"
        );
    }

    #[test]
    fn max_read_size_is_capped_by_the_memory_quota() {
        let mut config = Config {
            memory_quota: ReadableSize::mb(64),
            ..Config::default()
        };
        assert_eq!(config.max_read_bytes(), 56 << 20);
        config.max_read_size = ReadableSize::mb(10);
        assert_eq!(config.max_read_bytes(), 10 << 20);
    }

    #[test]
    fn scheduler_threads_follow_the_machine_unless_set() {
        let mut config = Config::default();
        let derived: Vec<_> = [1, 2, 8, 16, 32]
            .map(|cores| config.scheduler_threads(cores))
            .into();
        assert_eq!(derived, [1, 1, 4, 4, 8]);
        config.scheduler_worker_pool_size = 3;
        assert_eq!(config.scheduler_threads(32), 3);
    }
}
