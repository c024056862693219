//! The sections of the configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use api_version::ApiVersion;
use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::share::size_or_share;
use crate::sys;

/// Records a problem if `value` is outside `low..=high`.
pub(crate) fn within<T: PartialOrd + std::fmt::Display>(
    problems: &mut Vec<Problem>,
    key: &str,
    value: &T,
    low: &T,
    high: &T,
) {
    if value < low || value > high {
        let allowed = format!("must be from {low} to {high}");
        problems.push(Problem::new(key, &value.to_string(), allowed));
    }
}

pub(crate) fn duration_within(
    problems: &mut Vec<Problem>,
    key: &str,
    value: &ReadableDuration,
    low: Duration,
    high: Duration,
) {
    if value.0 < low || value.0 > high {
        let allowed = format!(
            "must be from {} to {}",
            ReadableDuration(low),
            ReadableDuration(high)
        );
        problems.push(Problem::new(key, &value.to_string(), allowed));
    }
}

/// Checks that `value` has the form `host:port`; `empty` specifies whether "" is accepted.
pub(crate) fn address(problems: &mut Vec<Problem>, key: &str, value: &str, empty: Empty) {
    if value.is_empty() && empty == Empty::Allowed {
        return;
    }
    let fine = value
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !fine {
        problems.push(Problem::new(key, value, "must be host:port"));
    }
}

/// Checks the address that peers dial: `advertised`, or `addr` if that is empty. A wildcard address
/// cannot be dialed.
pub(crate) fn check_advertised(
    problems: &mut Vec<Problem>,
    key: &str,
    advertised: &str,
    addr: &str,
) {
    address(problems, key, advertised, Empty::Allowed);
    let effective = if advertised.is_empty() {
        addr
    } else {
        advertised
    };
    if is_any_interface(effective) {
        problems.push(Problem::new(
            key,
            effective,
            "must be an address that others can dial",
        ));
    }
}

fn is_any_interface(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    matches!(host, "0.0.0.0" | "[::]")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Empty {
    Allowed,
    Rejected,
}

/// `[log]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LogConfig {
    /// Minimum log level: `trace`, `debug`, `info`, `warn` or `error`. `critical` and `fatal` are
    /// aliases of `error`.
    #[schemars(with = "String")]
    pub level: logger::Level,
    /// Log format: `text` (TiDB's unified log format) or `json`.
    #[schemars(with = "String")]
    pub format: logger::Format,
    /// The log file and its rotation.
    pub file: LogFileConfig,
}

/// `[log.file]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LogFileConfig {
    /// Path of the log file. If empty, the log goes to standard error.
    pub filename: String,
    /// Size in MiB at which the log file is rotated to a name such as
    /// `tikv-2026-11-22T16-40-00.123.log` (UTC). 0 disables rotation. Also applies to
    /// `slow-log-file`.
    pub max_size: u64,
    /// Number of days to keep rotated log files. 0 keeps them forever. Set this or `max-backups` if
    /// nothing else removes old logs.
    pub max_days: u64,
    /// Number of rotated log files to keep. 0 keeps all.
    pub max_backups: usize,
}

impl Default for LogFileConfig {
    fn default() -> Self {
        LogFileConfig {
            filename: String::new(),
            max_size: 300,
            max_days: 0,
            max_backups: 0,
        }
    }
}

impl LogConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let file = &self.file;
        within(
            problems,
            "log.file.max-size",
            &file.max_size,
            &0,
            &(1 << 20),
        );
        within(problems, "log.file.max-days", &file.max_days, &0, &36_500);
        let backups = &file.max_backups;
        within(problems, "log.file.max-backups", backups, &0, &1_000_000);
    }
}

/// gRPC stores the message length in 31 bits.
const GRPC_MESSAGE_MAX: ReadableSize = ReadableSize::mb(2048);
/// Each snapshot in flight uses a thread.
const SNAPSHOTS_MAX: usize = 1024;

/// Leaves room for the `POST /config` that raises the limit again.
const STATUS_BODY_SIZE_MIN: ReadableSize = ReadableSize::kb(1);
/// Each connection of the status server may buffer one body, outside the memory plan.
const STATUS_BODY_SIZE_MAX: ReadableSize = ReadableSize::mb(1);

/// `[server]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ServerConfig {
    /// Address on which the gRPC server listens.
    pub addr: String,
    /// gRPC address advertised to clients and other stores. If empty, `server.addr` is used. Set it
    /// when `server.addr` is a wildcard address or clients connect through NAT.
    pub advertise_addr: String,
    /// Address of a second gRPC port for other stores, with its own threads, so that client load
    /// cannot delay Raft messages and liveness heartbeats. If empty, other stores use
    /// `server.addr`.
    pub peer_addr: String,
    /// Peer address advertised to other stores. If empty, `server.peer-addr` is used.
    pub advertise_peer_addr: String,
    /// Address on which the HTTP status server listens. If empty, the status server is disabled.
    pub status_addr: String,
    /// Status server address advertised to PD. If empty, `server.status-addr` is used, or no
    /// address if that is a wildcard address.
    pub advertise_status_addr: String,
    /// Number of gRPC threads. 0 means half of the CPUs, at least 1 and at most 8.
    pub grpc_concurrency: usize,
    /// Maximum number of concurrent streams on one gRPC connection.
    pub grpc_concurrent_stream: u32,
    /// Memory quota for gRPC's buffers. 0 means no limit. When the quota is exhausted, gRPC cancels
    /// arbitrary requests and closes connections. To slow clients down instead, leave it unset and
    /// use `storage.memory-quota`. Links have a second quota of this size for incomplete frames.
    pub grpc_memory_pool_quota: ReadableSize,
    /// Initial gRPC flow control window: the bytes that a peer may send on a stream before it must
    /// wait for the server to read them.
    pub grpc_stream_initial_window_size: ReadableSize,
    /// Idle time after which the server sends a keepalive ping on a gRPC connection. A link
    /// gets a ping at this interval.
    pub grpc_keepalive_time: ReadableDuration,
    /// Time to wait for the reply to a keepalive ping before closing the gRPC connection. A link
    /// closes when a ping is this late, or when TCP has not acknowledged its bytes for this long.
    pub grpc_keepalive_timeout: ReadableDuration,
    /// Accepted for compatibility with TiKV, where it limits messages between stores. It is only
    /// validated and has no effect. `storage.max-read-size` limits responses to clients, and
    /// `server.max-grpc-recv-msg-len` limits messages between stores.
    pub max_grpc_send_msg_len: ReadableSize,
    /// Maximum size of a received gRPC message; it cannot exceed gRPC's own limit of 2 GiB. A
    /// larger message gets `RESOURCE_EXHAUSTED`, which ends its stream and fails all requests in
    /// flight on it. Clients pack up to 128 writes of `storage.max-write-size` into one message, so
    /// prefer that key, which rejects only the oversized write.
    pub max_grpc_recv_msg_len: ReadableSize,
    /// Maximum number of region snapshots being sent to other stores at once. PD moves only a few
    /// regions at a time; snapshots beyond the limit are regenerated later.
    pub concurrent_send_snap_limit: usize,
    /// Maximum number of region snapshots being received at once, counted from the first byte until
    /// the region has taken the snapshot over. Further snapshots are rejected and resent later.
    pub concurrent_recv_snap_limit: usize,
    /// Total bandwidth limit for sending snapshots, in bytes per second. 0 means no limit, so a
    /// region moves as fast as the disks and the network allow (TiKV defaults to 100 MiB). Set it
    /// if moving regions delays clients, but leave headroom: a snapshot is aborted when it takes
    /// longer than both 10 minutes and 1 s per MiB.
    pub snap_io_max_bytes_per_sec: ReadableSize,
    /// How long a shutdown waits for this store's region leaders to be transferred to other stores.
    /// It then waits as long again for requests in flight before aborting them.
    pub graceful_shutdown_timeout: ReadableDuration,
    /// Number of threads for background tasks.
    pub background_thread_count: usize,
    /// Labels of this store, such as `zone = "z1"`, which are reported to PD.
    pub labels: BTreeMap<String, String>,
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

impl Default for ServerConfig {
    fn default() -> Self {
        ServerConfig {
            addr: "127.0.0.1:20160".to_owned(),
            advertise_addr: String::new(),
            peer_addr: String::new(),
            advertise_peer_addr: String::new(),
            status_addr: "127.0.0.1:20180".to_owned(),
            advertise_status_addr: String::new(),
            grpc_concurrency: 0,
            grpc_concurrent_stream: 1024,
            grpc_memory_pool_quota: ReadableSize(0),
            grpc_stream_initial_window_size: ReadableSize::mb(2),
            grpc_keepalive_time: ReadableDuration(Duration::from_secs(10)),
            grpc_keepalive_timeout: ReadableDuration(Duration::from_secs(3)),
            max_grpc_send_msg_len: ReadableSize::gb(1),
            max_grpc_recv_msg_len: GRPC_MESSAGE_MAX,
            concurrent_send_snap_limit: 32,
            concurrent_recv_snap_limit: 32,
            snap_io_max_bytes_per_sec: ReadableSize(0),
            graceful_shutdown_timeout: ReadableDuration(Duration::from_secs(5)),
            background_thread_count: 1,
            labels: BTreeMap::new(),
            status_max_body_size: ReadableSize::kb(64),
            enable_links: true,
            wait_for_init: false,
        }
    }
}

impl ServerConfig {
    /// Returns the advertised gRPC address.
    pub fn advertised(&self) -> &str {
        if self.advertise_addr.is_empty() {
            &self.addr
        } else {
            &self.advertise_addr
        }
    }

    /// Returns the advertised address of the port for other stores; empty if there is none.
    pub fn advertised_peer(&self) -> &str {
        match self.advertise_peer_addr.as_str() {
            "" => &self.peer_addr,
            set => set,
        }
    }

    fn validate_peer_port(&self, problems: &mut Vec<Problem>) {
        const KEY: &str = "server.advertise-peer-addr";
        address(
            problems,
            "server.peer-addr",
            &self.peer_addr,
            Empty::Allowed,
        );
        check_advertised(problems, KEY, &self.advertise_peer_addr, &self.peer_addr);
        if self.peer_addr.is_empty() && !self.advertise_peer_addr.is_empty() {
            problems.push(Problem::new(
                KEY,
                &self.advertise_peer_addr,
                "needs server.peer-addr",
            ));
        }
        if self.peer_addr == self.addr && !self.addr.ends_with(":0") && !self.addr.is_empty() {
            problems.push(Problem::new(
                "server.peer-addr",
                &self.peer_addr,
                "must differ from server.addr",
            ));
        }
    }

    /// Returns the advertised status address; empty if there is none that can be dialed.
    pub fn advertised_status(&self) -> &str {
        match self.advertise_status_addr.as_str() {
            "" if is_any_interface(&self.status_addr) => "",
            "" => &self.status_addr,
            set => set,
        }
    }

    /// Returns the number of gRPC threads.
    pub fn grpc_threads(&self) -> usize {
        match self.grpc_concurrency {
            0 => (sys::cpu_count() / 2).clamp(1, 8),
            set => set,
        }
    }

    fn validate_snapshots(&self, problems: &mut Vec<Problem>) {
        for (key, value) in [
            (
                "server.concurrent-send-snap-limit",
                &self.concurrent_send_snap_limit,
            ),
            (
                "server.concurrent-recv-snap-limit",
                &self.concurrent_recv_snap_limit,
            ),
        ] {
            within(problems, key, value, &1, &SNAPSHOTS_MAX);
        }
        if self.snap_io_max_bytes_per_sec.0 != 0 {
            let key = "server.snap-io-max-bytes-per-sec";
            let speed = &self.snap_io_max_bytes_per_sec;
            let (low, high) = (ReadableSize::mb(1), ReadableSize(i64::MAX as u64));
            within(problems, key, speed, &low, &high);
        }
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        address(problems, "server.addr", &self.addr, Empty::Rejected);
        self.validate_peer_port(problems);
        address(
            problems,
            "server.status-addr",
            &self.status_addr,
            Empty::Allowed,
        );
        check_advertised(
            problems,
            "server.advertise-addr",
            &self.advertise_addr,
            &self.addr,
        );
        check_advertised(
            problems,
            "server.advertise-status-addr",
            &self.advertise_status_addr,
            // No fallback to check: unlike the gRPC address, this one is optional.
            "",
        );
        within(
            problems,
            "server.grpc-concurrency",
            &self.grpc_concurrency,
            &0,
            &64,
        );
        let streams = &self.grpc_concurrent_stream;
        within(
            problems,
            "server.grpc-concurrent-stream",
            streams,
            &1,
            &1_000_000,
        );
        if self.grpc_memory_pool_quota.0 != 0 {
            let quota = &self.grpc_memory_pool_quota;
            let (low, high) = (ReadableSize::mb(8), ReadableSize(i64::MAX as u64));
            within(
                problems,
                "server.grpc-memory-pool-quota",
                quota,
                &low,
                &high,
            );
        }
        self.validate_snapshots(problems);
        let message = (ReadableSize::mb(1), GRPC_MESSAGE_MAX);
        let window = (ReadableSize::kb(64), ReadableSize::mb(1024));
        for (key, value, (low, high)) in [
            (
                "server.max-grpc-send-msg-len",
                &self.max_grpc_send_msg_len,
                &message,
            ),
            (
                "server.max-grpc-recv-msg-len",
                &self.max_grpc_recv_msg_len,
                &message,
            ),
            (
                "server.grpc-stream-initial-window-size",
                &self.grpc_stream_initial_window_size,
                &window,
            ),
        ] {
            within(problems, key, value, low, high);
        }
        let hour = Duration::from_secs(3600);
        for (key, value, low) in [
            (
                "server.grpc-keepalive-time",
                &self.grpc_keepalive_time,
                Duration::from_secs(1),
            ),
            (
                "server.grpc-keepalive-timeout",
                &self.grpc_keepalive_timeout,
                Duration::from_secs(1),
            ),
            (
                "server.graceful-shutdown-timeout",
                &self.graceful_shutdown_timeout,
                Duration::ZERO,
            ),
        ] {
            duration_within(problems, key, value, low, hour);
        }
        within(
            problems,
            "server.status-max-body-size",
            &self.status_max_body_size,
            &STATUS_BODY_SIZE_MIN,
            &STATUS_BODY_SIZE_MAX,
        );
        let threads = &self.background_thread_count;
        within(problems, "server.background-thread-count", threads, &1, &64);
        for (name, value) in &self.labels {
            // TiDB prefixes its internal labels with `$`.
            let plain = name.strip_prefix('$').unwrap_or(name);
            if plain.is_empty() || !plain.chars().chain(value.chars()).all(label_char) {
                let allowed =
                    "a label is made of letters, digits and - _ . /, its key may begin with $";
                problems.push(Problem::new(
                    &format!("server.labels.{name}"),
                    value,
                    allowed,
                ));
            }
        }
    }
}

fn label_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/')
}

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

/// `[readpool]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ReadPoolConfig {
    /// The unified pool, which serves all reads.
    pub unified: UnifiedReadPoolConfig,
}

/// `[readpool.unified]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct UnifiedReadPoolConfig {
    /// Number of threads in the unified read pool. 0 means 80% of the CPUs, at least 2.
    pub max_thread_count: usize,
}

impl ReadPoolConfig {
    /// Returns the number of read threads.
    pub fn threads(&self) -> usize {
        match self.unified.max_thread_count {
            0 => (sys::cpu_count() * 4 / 5).max(2),
            set => set,
        }
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let threads = &self.unified.max_thread_count;
        within(
            problems,
            "readpool.unified.max-thread-count",
            threads,
            &0,
            &1024,
        );
    }
}

/// `[raftstore]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct RaftstoreConfig {
    /// Disk space that this store may use. 0 means the whole disk.
    pub capacity: ReadableSize,
    /// Interval between the region heartbeats that a leader sends to PD.
    pub pd_heartbeat_tick_interval: ReadableDuration,
    /// Interval between the store heartbeats sent to PD.
    pub pd_store_heartbeat_tick_interval: ReadableDuration,
    /// Duration of a Raft tick, the time unit of elections and leases. Must be the same on all
    /// stores.
    pub raft_base_tick_interval: ReadableDuration,
    /// Number of ticks between the Raft heartbeats of a leader.
    pub raft_heartbeat_ticks: usize,
    /// Raft election timeout in ticks. A follower starts an election when it has received nothing
    /// from the leader for a random time between 1 and 2 times this value. Must be the same on all
    /// stores.
    pub raft_election_timeout_ticks: usize,
    /// Enables store liveness heartbeats. With them, leaders are replaced as soon as their store
    /// stops responding, and idle regions hibernate at almost no cost. Without them, leaders are
    /// replaced after the election timeout. Must be the same on all stores.
    pub store_liveness: bool,
    /// Interval between store liveness heartbeats. An idle store sends every third, and adds the
    /// other two intervals to its timeout.
    pub store_liveness_interval: ReadableDuration,
    /// A store loses its region leaders when it sends no liveness heartbeat for this long. Must be
    /// at least 3 times `store-liveness-interval` and at most 1 s. Set it above the longest
    /// expected network stall between stores.
    pub store_liveness_timeout: ReadableDuration,
    /// Raft log GC truncates a log only if that removes more than this number of entries.
    pub raft_log_gc_threshold: u64,
    /// Number of entries at which a Raft log is truncated even if a replica has not received them
    /// all. That replica then needs a snapshot.
    pub raft_log_gc_count_limit: u64,
    /// Size at which a Raft log is truncated even if a replica has not received all entries. That
    /// replica then needs a snapshot.
    pub raft_log_gc_size_limit: ReadableSize,
    /// Interval between split checks of regions that have grown, clamped to between 100 ms and 1
    /// hour.
    pub split_region_check_tick_interval: ReadableDuration,
    /// A region is checked for a split after this many bytes were written to it since its last
    /// check.
    pub region_split_check_diff: ReadableSize,
    /// Number of Raft threads, among which the regions are divided. 0 means a quarter of the cores,
    /// from 1 to 8.
    pub store_pool_size: usize,
    /// Number of threads that write and sync the Raft log. With 0 the Raft threads do that while
    /// the disk is fast. -1 means 0 with fewer than 4 cores, else 1 for every 4 Raft threads.
    pub store_io_pool_size: i32,
    /// Number of threads that apply committed entries. 0 means that the Raft threads apply small
    /// batches with fewer than 4 cores, else a quarter of the cores, from 2 to 8.
    pub apply_pool_size: usize,
    /// Number of threads that generate snapshots, and of those that restore them. 0 means an eighth
    /// of the cores, from 1 to 4.
    pub snap_generator_pool_size: usize,
    /// Interval in which each leader compares the replicas of its region once. A check reads all
    /// data of the region on every replica. `0s` disables periodic checks.
    pub consistency_check_interval: ReadableDuration,
    /// A Raft thread writes its log and applies entries itself, which takes the least CPU, until
    /// its rounds keep taking longer than this. It then uses the pools of `store-io-pool-size` and
    /// `apply-pool-size`. With 0 it always uses them, so that no write waits for the sync of
    /// another before it is replicated.
    pub max_inline_round_time: ReadableDuration,
}

impl Default for RaftstoreConfig {
    fn default() -> Self {
        RaftstoreConfig {
            capacity: ReadableSize(0),
            pd_heartbeat_tick_interval: ReadableDuration(Duration::from_secs(60)),
            pd_store_heartbeat_tick_interval: ReadableDuration(Duration::from_secs(10)),
            raft_base_tick_interval: ReadableDuration(Duration::from_secs(1)),
            raft_heartbeat_ticks: 2,
            raft_election_timeout_ticks: 10,
            store_liveness: true,
            store_liveness_interval: ReadableDuration(liveness::Settings::default().beat_interval),
            store_liveness_timeout: ReadableDuration(
                liveness::Settings::default().support_duration,
            ),
            raft_log_gc_threshold: 50,
            raft_log_gc_count_limit: 196_608,
            raft_log_gc_size_limit: ReadableSize::mb(192),
            split_region_check_tick_interval: ReadableDuration(Duration::from_secs(10)),
            region_split_check_diff: ReadableSize::mb(16),
            store_pool_size: 0,
            store_io_pool_size: -1,
            apply_pool_size: 0,
            snap_generator_pool_size: 0,
            consistency_check_interval: ReadableDuration(Duration::ZERO),
            max_inline_round_time: ReadableDuration::millis(1),
        }
    }
}

impl RaftstoreConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let (low, high) = (Duration::from_millis(100), Duration::from_secs(3600));
        for (key, value) in [
            (
                "raftstore.pd-heartbeat-tick-interval",
                &self.pd_heartbeat_tick_interval,
            ),
            (
                "raftstore.pd-store-heartbeat-tick-interval",
                &self.pd_store_heartbeat_tick_interval,
            ),
        ] {
            duration_within(problems, key, value, low, high);
        }
        let key = "raftstore.raft-base-tick-interval";
        let (low, high) = (Duration::from_millis(10), Duration::from_secs(60));
        duration_within(problems, key, &self.raft_base_tick_interval, low, high);
        let (heartbeat, election) = (self.raft_heartbeat_ticks, self.raft_election_timeout_ticks);
        within(
            problems,
            "raftstore.raft-heartbeat-ticks",
            &heartbeat,
            &1,
            &100,
        );
        let key = "raftstore.raft-election-timeout-ticks";
        within(problems, key, &election, &(heartbeat + 1), &1000);
        let (low, high) = (
            Duration::from_millis(10),
            liveness::SUPPORT_DURATION_MAX / 3,
        );
        let interval = &self.store_liveness_interval;
        let key = "raftstore.store-liveness-interval";
        duration_within(problems, key, interval, low, high);
        let (low, high) = (interval.0.saturating_mul(3), liveness::SUPPORT_DURATION_MAX);
        let key = "raftstore.store-liveness-timeout";
        duration_within(problems, key, &self.store_liveness_timeout, low, high);
        for (key, value) in [
            ("raft-log-gc-threshold", self.raft_log_gc_threshold),
            ("raft-log-gc-count-limit", self.raft_log_gc_count_limit),
            ("raft-log-gc-size-limit", self.raft_log_gc_size_limit.0),
        ] {
            let key = format!("raftstore.{key}");
            within(problems, &key, &value, &1, &u64::MAX);
        }
        for (key, value) in [
            ("raftstore.store-pool-size", self.store_pool_size),
            ("raftstore.apply-pool-size", self.apply_pool_size),
            (
                "raftstore.snap-generator-pool-size",
                self.snap_generator_pool_size,
            ),
        ] {
            within(problems, key, &value, &0, &64);
        }
        let key = "raftstore.store-io-pool-size";
        within(problems, key, &self.store_io_pool_size, &-1, &64);
    }
}

/// `[security]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct SecurityConfig {
    /// TLS certificates and allowed clients.
    #[serde(flatten)]
    pub tls: security::Config,
    /// Redaction of keys and values in the log: `false` prints them, `true` replaces them with `?`,
    /// and `"marker"` encloses them in markers.
    #[schemars(with = "serde_json::Value")]
    pub redact_info_log: RedactInfoLog,
    /// Common names or subject alternative names in the certificates of the other stores and PD
    /// members. Once the cluster enforces roles, only these may act as its servers, and they may do
    /// everything. The common name of this server's own certificate always counts.
    pub node_names: BTreeSet<String>,
    /// Encryption at rest.
    pub encryption: encryption::Config,
}

/// The value of [`SecurityConfig::redact_info_log`]: a boolean or a mode name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "must be true, false or \"marker\"")]
pub enum RedactInfoLog {
    /// Redaction on or off.
    Switch(bool),
    /// A named mode.
    Mode(RedactName),
}

/// The mode names of [`RedactInfoLog::Mode`], parsed case-insensitively.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum RedactName {
    /// Like `true`.
    On,
    /// Like `false`.
    Off,
    /// Encloses keys and values in markers.
    Marker,
}

impl TryFrom<String> for RedactName {
    type Error = logger::InvalidRedactMode;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(match text.parse()? {
            logger::RedactMode::Off => RedactName::Off,
            logger::RedactMode::On => RedactName::On,
            logger::RedactMode::Marker => RedactName::Marker,
        })
    }
}

impl Default for RedactInfoLog {
    fn default() -> Self {
        RedactInfoLog::Switch(false)
    }
}

impl SecurityConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        for problem in self.tls.validate() {
            let key = format!("security.{}", problem.key);
            problems.push(Problem::new(&key, &problem.value, problem.allowed));
        }

        problems.extend(encryption_problems(&self.encryption));

        if !self.node_names.is_empty() && !self.tls.is_enabled() {
            problems.push(Problem::new(
                "security.node-names",
                &format!("{:?}", self.node_names),
                "without ca-path, cert-path and key-path no server presents a certificate",
            ));
        }
    }

    /// Returns the redaction mode of the log.
    pub fn redact_mode(&self) -> logger::RedactMode {
        match self.redact_info_log {
            RedactInfoLog::Switch(false) | RedactInfoLog::Mode(RedactName::Off) => {
                logger::RedactMode::Off
            }
            RedactInfoLog::Switch(true) | RedactInfoLog::Mode(RedactName::On) => {
                logger::RedactMode::On
            }
            RedactInfoLog::Mode(RedactName::Marker) => logger::RedactMode::Marker,
        }
    }
}

/// Returns the invalid settings of `[security.encryption]`, under their full keys.
pub fn encryption_problems(settings: &encryption::Config) -> Vec<Problem> {
    let with_section = |problem: online_config::ConfigProblem| {
        let key = format!("security.encryption.{}", problem.key);
        Problem::new(&key, &problem.value, problem.allowed)
    };

    settings.validate().into_iter().map(with_section).collect()
}
