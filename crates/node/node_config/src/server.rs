//! The `[server]` section: addresses, labels, and the limits of gRPC and of snapshots.

use std::collections::BTreeMap;
use std::time::Duration;

use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::checks::{Empty, address, check_advertised, duration_within, is_any_interface, within};
use crate::{Problem, sys};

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
    /// Memory quota for the receive buffers of each gRPC port. 0 means a third of
    /// `memory-usage-limit`, and at least four times `storage.max-write-size`. When the quota is
    /// exhausted, gRPC cancels arbitrary requests and closes connections. To slow clients down
    /// instead, leave it unset and use `storage.memory-quota`.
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
    /// Maximum size of a received gRPC message; it cannot exceed gRPC's own limit of 2 GiB. The
    /// server lowers it to a sixth of `memory-usage-limit`, but not below twice
    /// `storage.max-write-size`. A larger message gets `RESOURCE_EXHAUSTED`, which ends its stream
    /// and fails all requests in flight on it. Clients pack up to 128 writes of
    /// `storage.max-write-size` into one message, so prefer that key, which rejects only the
    /// oversized write.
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
    /// Whether a single server on loopback founds its cluster only on `tikv-ctl init`, so that it
    /// serves no empty cluster if its disk is missing. Every other server does so anyway.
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
            let low = ReadableSize::mb(1);
            let high = ReadableSize(i64::MAX as u64);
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
            let low = ReadableSize::mb(8);
            let high = ReadableSize(i64::MAX as u64);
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
