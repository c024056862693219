//! [`Config`]: the settings of a node, their defaults, validation and derived values.

use std::path::{Path, PathBuf};

use online_config::{OnlineConfig, ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ApiConfig, BackupConfig, CdcConfig, CoprocessorConfig, Error, GcConfig, ImportConfig,
    LoadSplitConfig, Loaded, LogBackupConfig, LogConfig, MemoryPlan, PdConfig, RaftEngineConfig,
    RaftstoreConfig, ReadPoolConfig, ResolvedTsConfig, Result, RocksdbConfig, SecurityConfig,
    ServerConfig, StorageConfig, load, memory, share, sys, tikv,
};

/// Upper bound of the bytes in a write request besides its keys and values.
pub(crate) const MESSAGE_OVERHEAD: u64 = 1 << 20;

/// The settings of a node, as `tikv-server` reads them from its configuration file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct Config {
    /// Memory limit of the process. 0 means 75% of the memory of the machine (or cgroup); a
    /// percentage such as `"50%"` is a share of that memory. Caches, buffers and quotas that are
    /// not set explicitly are derived from it: see [Memory](#memory). Lower it when other programs
    /// share the machine.
    #[serde(deserialize_with = "share::size_or_share")]
    pub memory_usage_limit: ReadableSize,
    /// Requests that take at least this long are written to the slow log, with the time spent in
    /// each stage. `0s` logs every request. Raise it if slow requests are expected.
    pub slow_log_threshold: ReadableDuration,
    /// Path of the slow log. If empty, slow requests are written to the main log.
    pub slow_log_file: String,
    /// Logging.
    pub log: LogConfig,
    /// Addresses and gRPC limits.
    pub server: ServerConfig,
    /// The HTTP API for keys, transactions and watches.
    pub api: ApiConfig,
    /// Data and transactions.
    pub storage: StorageConfig,
    /// Pessimistic transactions: lock waits and where locks are stored.
    pub pessimistic_txn: lock_manager::Config,
    /// Garbage collection of old MVCC versions.
    pub gc: GcConfig,
    /// The read thread pool.
    pub readpool: ReadPoolConfig,
    /// Raft timing, threads, log GC and heartbeats to PD.
    pub raftstore: RaftstoreConfig,
    /// The size of the Raft log.
    pub raft_engine: RaftEngineConfig,
    /// Region size limits.
    pub coprocessor: CoprocessorConfig,
    /// The thresholds of load-based split.
    pub split: LoadSplitConfig,
    /// The resolved timestamp, for stale reads.
    pub resolved_ts: ResolvedTsConfig,
    /// The change feed, which TiCDC and watches read.
    pub cdc: CdcConfig,
    /// The continuous backup for restores to a point in time.
    pub log_backup: LogBackupConfig,
    /// Backups and restores.
    pub backup: BackupConfig,
    /// Restores and imports by SST ingest.
    pub import: ImportConfig,
    /// The placement driver (PD).
    pub pd: PdConfig,
    /// The first replication settings of a new cluster, for the embedded PD: `max-replicas`,
    /// `location-labels`, `isolation-level` and `strictly-match-label`. Write them as the section
    /// `[replication]`, as in PD's file. In an existing cluster, `pd-ctl config set` changes them.
    #[schemars(with = "serde_json::Value")]
    pub replication: toml::Table,
    /// The first scheduling settings of a new cluster, such as `max-store-down-time`. Like
    /// `replication`, it is a section of PD's file.
    #[schemars(with = "serde_json::Value")]
    pub schedule: toml::Table,
    /// RocksDB.
    pub rocksdb: RocksdbConfig,
    /// TLS, encryption at rest and log redaction.
    pub security: SecurityConfig,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            memory_usage_limit: ReadableSize(0),
            slow_log_threshold: ReadableDuration::secs(1),
            slow_log_file: String::new(),
            log: LogConfig::default(),
            server: ServerConfig::default(),
            api: ApiConfig::default(),
            storage: StorageConfig::default(),
            pessimistic_txn: lock_manager::Config::default(),
            gc: GcConfig::default(),
            readpool: ReadPoolConfig::default(),
            raftstore: RaftstoreConfig::default(),
            raft_engine: RaftEngineConfig::default(),
            coprocessor: CoprocessorConfig::default(),
            split: LoadSplitConfig::default(),
            resolved_ts: ResolvedTsConfig::default(),
            cdc: CdcConfig::default(),
            log_backup: LogBackupConfig::default(),
            backup: BackupConfig::default(),
            import: ImportConfig::default(),
            pd: PdConfig::default(),
            replication: toml::Table::new(),
            schedule: toml::Table::new(),
            rocksdb: RocksdbConfig::default(),
            security: SecurityConfig::default(),
        }
    }
}

/// The keys that `POST /config` can change. Each is applied by the component that registered it.
impl OnlineConfig for Config {
    const ONLINE_KEYS: &'static [&'static str] = &[
        "backup.num-threads",
        "cdc.min-ts-interval",
        "cdc.sink-memory-quota",
        "coprocessor.batch-split-limit",
        "coprocessor.region-max-keys",
        "coprocessor.region-max-size",
        "coprocessor.region-split-keys",
        "coprocessor.region-split-size",
        "gc.batch-keys",
        "gc.enable-compaction-filter",
        "gc.max-write-bytes-per-sec",
        "gc.poll-interval",
        "gc.ratio-threshold",
        "log-backup.digest-interval",
        "log-backup.file-size-limit",
        "log-backup.max-flush-interval",
        "log.level",
        "pd.embedded.etcd.history-bytes",
        "pd.embedded.etcd.history-revisions",
        "pd.embedded.etcd.max-leases",
        "pd.embedded.etcd.max-response-bytes",
        "pd.embedded.etcd.max-txn-ops",
        "pd.embedded.etcd.quota-backend-bytes",
        "pd.embedded.gc-life-time",
        "pd.embedded.gc-run-interval",
        "pessimistic-txn.in-memory",
        "pessimistic-txn.in-memory-instance-size-limit",
        "pessimistic-txn.in-memory-peer-size-limit",
        "pessimistic-txn.pipelined",
        "pessimistic-txn.wait-for-lock-timeout",
        "pessimistic-txn.wait-memory-limit",
        "pessimistic-txn.wake-up-delay-duration",
        "raftstore.pd-heartbeat-tick-interval",
        "raftstore.pd-store-heartbeat-tick-interval",
        "raftstore.region-split-check-diff",
        "raftstore.split-region-check-tick-interval",
        "readpool.unified.max-thread-count",
        "resolved-ts.advance-ts-interval",
        "rocksdb.max-background-jobs",
        "security.redact-info-log",
        "server.concurrent-recv-snap-limit",
        "server.concurrent-send-snap-limit",
        "server.snap-io-max-bytes-per-sec",
        "server.status-max-body-size",
        "slow-log-threshold",
        "split.byte-threshold",
        "split.cpu-threshold",
        "split.qps-threshold",
        "storage.block-cache.capacity",
        "storage.flow-control.enable",
        "storage.flow-control.hard-pending-compaction-bytes-limit",
        "storage.flow-control.l0-files-threshold",
        "storage.flow-control.memtables-threshold",
        "storage.flow-control.soft-pending-compaction-bytes-limit",
        "storage.max-key-size",
        "storage.max-read-size",
        "storage.max-read-tasks-per-worker",
        "storage.max-write-size",
        "storage.memory-quota",
        "storage.scheduler-pending-write-threshold",
    ];
}

/// An invalid configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The full key.
    pub key: String,
    /// The rejected value.
    pub value: String,
    /// A description of the allowed values.
    pub allowed: String,
}

impl Problem {
    /// Creates a problem for `key`.
    pub fn new(key: &str, value: &str, allowed: impl Into<String>) -> Problem {
        Problem {
            key: key.to_owned(),
            value: value.to_owned(),
            allowed: allowed.into(),
        }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} = {}: {}", self.key, self.value, self.allowed)
    }
}

impl Config {
    /// Parses a configuration from TOML text, on top of the defaults.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] with every unknown key, and every value that does not parse.
    /// Ranges are left to [`validate`](Self::validate).
    ///
    /// # Examples
    ///
    /// ```
    /// use node_config::Config;
    ///
    /// let loaded = Config::from_toml("[server]\naddr = '127.0.0.1:20161'")?;
    /// assert_eq!(loaded.config.server.addr, "127.0.0.1:20161");
    ///
    /// let error = Config::from_toml("storage.data_dir = '/data'").unwrap_err();
    /// assert!(error.to_string().contains("did you mean storage.data-dir?"));
    /// # Ok::<(), node_config::Error>(())
    /// ```
    pub fn from_toml(text: &str) -> Result<Loaded> {
        let mut loaded = load::load(text).map_err(Error::Invalid)?;

        // Adjust the values that conflict, and warn about those that have no effect.
        tikv::reconcile(&mut loaded.config, &mut loaded.warnings);
        loaded
            .config
            .pd_settings(&mut loaded.warnings, &mut Vec::new());

        Ok(loaded)
    }

    /// Reads a configuration file.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Read`], or the errors of [`from_toml`](Self::from_toml).
    pub fn from_file(path: &Path) -> Result<Loaded> {
        Config::from_toml(&load::read(path)?)
    }

    /// Returns all invalid values; the list is empty if the configuration is valid.
    ///
    /// # Examples
    ///
    /// ```
    /// use node_config::Config;
    ///
    /// let mut config = Config::default();
    /// assert!(config.validate().is_empty());
    ///
    /// config.pd.embedded.max_members = 9;
    /// assert_eq!(config.validate()[0].key, "pd.embedded.max-members");
    /// ```
    pub fn validate(&self) -> Vec<Problem> {
        let mut problems = Vec::new();

        self.log.validate(&mut problems);
        self.server.validate(&mut problems);
        self.api.validate(&self.storage, &mut problems);
        self.storage.validate(&mut problems);
        for (section, checked) in [
            ("pessimistic-txn", self.pessimistic_txn.validate()),
            ("gc", self.gc.collector.validate()),
        ] {
            let found = checked.err().unwrap_or_default();
            problems.extend(found.into_iter().map(|problem| Problem {
                key: format!("{section}.{}", problem.key),
                value: problem.value,
                allowed: format!("must be {}", problem.allowed),
            }));
        }
        self.readpool.validate(&mut problems);
        self.raftstore.validate(&mut problems);
        self.raft_engine.validate(&mut problems);
        self.coprocessor.validate(&mut problems);
        self.split.validate(&mut problems);
        self.resolved_ts.validate(&mut problems);
        self.cdc.validate(&mut problems);
        self.log_backup.validate(&mut problems);
        self.backup.validate(&mut problems);
        self.import.validate(&mut problems);
        self.pd.validate(&mut problems);
        self.pd_settings(&mut Vec::new(), &mut problems);
        self.rocksdb.validate(&self.storage, &mut problems);
        self.security.validate(&mut problems);
        memory::validate(self, &mut problems);
        self.validate_exposure(&mut problems);

        // The remaining rules concern keys of several sections.
        let message = self.server.max_grpc_recv_msg_len;
        let bound = self.storage.storage.max_write_size;
        if message.0 < bound.0.saturating_add(MESSAGE_OVERHEAD) {
            let allowed = format!("must be 1MiB above storage.max-write-size, which is {bound}");
            let key = "server.max-grpc-recv-msg-len";
            problems.push(Problem::new(key, &message.to_string(), allowed));
        }

        let slow = &self.slow_log_file;
        if !slow.is_empty() && *slow == self.log.file.filename {
            let allowed = "must differ from log.file.filename";
            problems.push(Problem::new("slow-log-file", slow, allowed));
        }

        let cache = self.storage.block_cache.capacity;
        if cache.0 != 0 && cache < ReadableSize::mb(1) {
            let allowed = "must be at least 1MiB, or 0";
            let key = "storage.block-cache.capacity";
            problems.push(Problem::new(key, &cache.to_string(), allowed));
        }

        if self.server.wait_for_init && !self.pd.endpoints.is_empty() {
            let allowed = "needs an embedded PD; with `pd.endpoints`, pass it to pd-server";
            problems.push(Problem::new("server.wait-for-init", "true", allowed));
        }

        problems
    }

    /// Returns the memory budget of each component.
    pub fn memory_plan(&self) -> MemoryPlan {
        MemoryPlan::of(self)
    }

    /// Returns the storage configuration with derived values filled in.
    pub fn storage(&self) -> storage::Config {
        let plan = self.memory_plan();
        let set = &self.storage.storage;
        storage::Config {
            memory_quota: ReadableSize(plan.requests),
            scheduler_pending_write_threshold: ReadableSize(plan.pending_writes),
            ..set.clone()
        }
    }

    /// Returns the configuration of pessimistic transactions, capped by the memory plan.
    pub fn pessimistic_txn(&self) -> lock_manager::Config {
        let plan = self.memory_plan();
        let set = &self.pessimistic_txn;
        let of_store = ReadableSize(plan.memory_locks);
        lock_manager::Config {
            in_memory_instance_size_limit: of_store,
            in_memory_peer_size_limit: set.in_memory_peer_size_limit.min(of_store),
            wait_memory_limit: ReadableSize(plan.lock_waits),
            ..set.clone()
        }
    }

    /// Returns `[cdc]` with its derived values filled in.
    pub fn effective_cdc(&self) -> CdcConfig {
        self.cdc.effective(self.memory_plan().limit)
    }

    /// Returns the logger configuration.
    pub fn logger(&self) -> logger::Config {
        let file = &self.log.file;
        let some_path = |path: &str| (!path.is_empty()).then(|| PathBuf::from(path));
        logger::Config {
            level: self.log.level,
            format: self.log.format,
            file: some_path(&file.filename),
            slow_file: some_path(&self.slow_log_file),
            rotation: logger::Rotation {
                max_bytes: file.max_size << 20,
                max_days: file.max_days,
                max_backups: file.max_backups,
            },
            redact: self.security.redact_mode(),
        }
    }

    /// Returns the RocksDB configuration of the key-value engine.
    pub fn kv_engine(&self) -> engine_rocks::Config {
        let plan = self.memory_plan();
        let (max_background_jobs, max_open_files) =
            self.rocksdb_limits(sys::cpu_count(), sys::open_file_limit());
        engine_rocks::Config {
            max_background_jobs,
            max_open_files,
            block_cache_size: ReadableSize(plan.block_cache),
            write_buffer_limit: ReadableSize(plan.write_buffers),
            ..self.with_memtable_sizes(plan.write_buffers, self.store_capacity())
        }
    }

    /// Returns the RocksDB configuration of the embedded PD, which stores little data.
    pub fn pd_engine() -> engine_rocks::Config {
        let small = engine_rocks::CfConfig {
            write_buffer_size: ReadableSize::mb(1),
            max_write_buffer_number: 2,
            target_file_size_base: ReadableSize::mb(1),
            max_bytes_for_level_base: ReadableSize::mb(8),
            ..engine_rocks::CfConfig::default()
        };
        engine_rocks::Config {
            max_background_jobs: 2,
            max_total_wal_size: ReadableSize::mb(4),
            block_cache_size: ReadableSize::mb(4),
            info_log_max_size: ReadableSize::kb(256),
            defaultcf: small.clone(),
            writecf: small.clone(),
            lockcf: small.clone(),
            raftcf: small,
            ..engine_rocks::Config::default()
        }
    }

    /// Returns the write limits of the engine below the storage layer.
    pub fn local_engine(&self) -> kv::Config {
        let bytes = |size: ReadableSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        let settings = self.storage();
        let max_write_bytes = bytes(settings.max_write_size);
        kv::Config {
            // Covers all that the storage admits, both new data and writes that finish
            // transactions: the engine cannot distinguish them.
            max_pending_bytes: settings
                .pending_write_bytes()
                .saturating_mul(2)
                .saturating_add(max_write_bytes),
            max_write_bytes,
            ..kv::Config::default()
        }
    }

    /// Returns the effective configuration, with derived values filled in: memory budgets, cache
    /// sizes, thread counts and advertised addresses.
    pub fn effective(&self) -> Config {
        let mut config = self.clone();
        let plan = self.memory_plan();
        config.memory_usage_limit = ReadableSize(plan.limit);
        config.storage.block_cache.capacity = ReadableSize(plan.block_cache);
        config.rocksdb.engine = self.with_memtable_sizes(plan.write_buffers, self.store_capacity());
        config.rocksdb.engine.write_buffer_limit = ReadableSize(plan.write_buffers);
        config.cdc = self.effective_cdc();
        config.pessimistic_txn = self.pessimistic_txn();
        config.storage.storage = self.storage();
        config.storage.storage.scheduler_worker_pool_size =
            self.storage.storage.scheduler_threads(sys::cpu_count());
        config.readpool.unified.max_thread_count = self.readpool.threads();
        (
            config.rocksdb.engine.max_background_jobs,
            config.rocksdb.engine.max_open_files,
        ) = self.rocksdb_limits(sys::cpu_count(), sys::open_file_limit());
        let (shards, pools) = self.raft_threads(sys::cpu_count());
        let raftstore = &mut config.raftstore;
        raftstore.store_pool_size = shards;
        raftstore.store_io_pool_size = i32::try_from(pools.log_writers).unwrap_or(i32::MAX);
        raftstore.apply_pool_size = pools.appliers;
        raftstore.snap_generator_pool_size = pools.snapshot_workers;
        let server = &mut config.server;
        server.grpc_memory_pool_quota = ReadableSize(plan.grpc);
        server.max_grpc_recv_msg_len = ReadableSize(plan.grpc_message);
        server.grpc_concurrency = self.server.grpc_threads();
        server.advertise_addr = self.server.advertised().to_owned();
        server.advertise_peer_addr = self.server.advertised_peer().to_owned();
        server.advertise_status_addr = self.server.advertised_status().to_owned();
        config
    }

    /// Serializes the configuration as TOML, with its keys in alphabetical order.
    pub fn to_toml(&self) -> String {
        // Every field is a string, a number, a boolean or a table of these.
        toml::Table::try_from(self).unwrap_or_default().to_string()
    }
}

#[cfg(test)]
mod tests;
