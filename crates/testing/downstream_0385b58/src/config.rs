//! Builds the configuration with a literal for each section.

use std::path::PathBuf;

use online_config::ReadableSize;
use server::config::{
    BlockCacheConfig, Config, LogConfig, PdConfig, RaftstoreConfig, SecurityConfig, ServerConfig,
    StorageConfig,
};

/// Returns the configuration of a node with its data in `data_dir`.
pub fn node(data_dir: PathBuf) -> Config {
    let defaults = Config::default();

    Config {
        memory_usage_limit: ReadableSize::gb(1),
        slow_log_threshold: defaults.slow_log_threshold,
        slow_log_file: defaults.slow_log_file,
        log: log_section(),
        server: server_section(),
        storage: storage_section(data_dir),
        pessimistic_txn: defaults.pessimistic_txn,
        gc: defaults.gc,
        readpool: defaults.readpool,
        raftstore: raftstore_section(),
        raft_engine: defaults.raft_engine,
        coprocessor: defaults.coprocessor,
        split: defaults.split,
        resolved_ts: defaults.resolved_ts,
        backup: defaults.backup,
        import: defaults.import,
        pd: pd_section(),
        replication: defaults.replication,
        schedule: defaults.schedule,
        rocksdb: defaults.rocksdb,
        security: security_section(),
    }
}

/// Returns `[log]`.
fn log_section() -> LogConfig {
    let defaults = LogConfig::default();

    LogConfig {
        level: defaults.level,
        format: defaults.format,
        file: defaults.file,
    }
}

/// Returns `[server]`.
fn server_section() -> ServerConfig {
    let defaults = ServerConfig::default();

    ServerConfig {
        addr: "127.0.0.1:0".to_owned(),
        advertise_addr: defaults.advertise_addr,
        peer_addr: defaults.peer_addr,
        advertise_peer_addr: defaults.advertise_peer_addr,
        status_addr: String::new(),
        advertise_status_addr: defaults.advertise_status_addr,
        grpc_concurrency: 2,
        grpc_concurrent_stream: defaults.grpc_concurrent_stream,
        grpc_memory_pool_quota: defaults.grpc_memory_pool_quota,
        grpc_stream_initial_window_size: defaults.grpc_stream_initial_window_size,
        grpc_keepalive_time: defaults.grpc_keepalive_time,
        grpc_keepalive_timeout: defaults.grpc_keepalive_timeout,
        max_grpc_send_msg_len: defaults.max_grpc_send_msg_len,
        max_grpc_recv_msg_len: defaults.max_grpc_recv_msg_len,
        concurrent_send_snap_limit: defaults.concurrent_send_snap_limit,
        concurrent_recv_snap_limit: defaults.concurrent_recv_snap_limit,
        snap_io_max_bytes_per_sec: defaults.snap_io_max_bytes_per_sec,
        graceful_shutdown_timeout: defaults.graceful_shutdown_timeout,
        background_thread_count: defaults.background_thread_count,
        labels: defaults.labels,
    }
}

/// Returns `[storage]`.
fn storage_section(data_dir: PathBuf) -> StorageConfig {
    let defaults = StorageConfig::default();

    StorageConfig {
        data_dir,
        api_version: defaults.api_version,
        enable_ttl: defaults.enable_ttl,
        ttl_check_poll_interval: defaults.ttl_check_poll_interval,
        reserve_space: defaults.reserve_space,
        block_cache: BlockCacheConfig {
            capacity: ReadableSize::mb(64),
        },
        storage: transactions(),
    }
}

/// Returns the keys of `[storage]` that the transaction layer reads.
fn transactions() -> storage::Config {
    let defaults = storage::Config::default();

    storage::Config {
        scheduler_concurrency: defaults.scheduler_concurrency,
        scheduler_pending_write_threshold: defaults.scheduler_pending_write_threshold,
        memory_quota: defaults.memory_quota,
        scheduler_worker_pool_size: 2,
        max_key_size: defaults.max_key_size,
        max_write_size: defaults.max_write_size,
        max_read_size: defaults.max_read_size,
        max_read_tasks_per_worker: defaults.max_read_tasks_per_worker,
        enable_async_apply_prewrite: defaults.enable_async_apply_prewrite,
        max_ts: defaults.max_ts,
        flow_control: defaults.flow_control,
    }
}

/// Returns `[raftstore]`.
fn raftstore_section() -> RaftstoreConfig {
    let defaults = RaftstoreConfig::default();

    RaftstoreConfig {
        capacity: ReadableSize::gb(10),
        pd_heartbeat_tick_interval: defaults.pd_heartbeat_tick_interval,
        pd_store_heartbeat_tick_interval: defaults.pd_store_heartbeat_tick_interval,
        raft_base_tick_interval: defaults.raft_base_tick_interval,
        raft_heartbeat_ticks: defaults.raft_heartbeat_ticks,
        raft_election_timeout_ticks: defaults.raft_election_timeout_ticks,
        store_liveness: defaults.store_liveness,
        store_liveness_interval: defaults.store_liveness_interval,
        store_liveness_timeout: defaults.store_liveness_timeout,
        raft_log_gc_threshold: defaults.raft_log_gc_threshold,
        raft_log_gc_count_limit: defaults.raft_log_gc_count_limit,
        raft_log_gc_size_limit: defaults.raft_log_gc_size_limit,
        split_region_check_tick_interval: defaults.split_region_check_tick_interval,
        region_split_check_diff: defaults.region_split_check_diff,
        store_pool_size: defaults.store_pool_size,
        store_io_pool_size: defaults.store_io_pool_size,
        apply_pool_size: defaults.apply_pool_size,
        snap_generator_pool_size: defaults.snap_generator_pool_size,
        consistency_check_interval: defaults.consistency_check_interval,
    }
}

/// Returns `[pd]`.
fn pd_section() -> PdConfig {
    let defaults = PdConfig::default();

    PdConfig {
        endpoints: Vec::new(),
        join: defaults.join,
        initial_cluster: defaults.initial_cluster,
        embedded: defaults.embedded,
    }
}

/// Returns `[security]`.
fn security_section() -> SecurityConfig {
    let defaults = SecurityConfig::default();

    SecurityConfig {
        tls: tls(),
        redact_info_log: defaults.redact_info_log,
    }
}

/// Returns the TLS keys of `[security]`.
fn tls() -> security::Config {
    let defaults = security::Config::default();

    security::Config {
        ca_path: "ca.pem".to_owned(),
        cert_path: "node.pem".to_owned(),
        key_path: "node-key.pem".to_owned(),
        cert_allowed_cn: defaults.cert_allowed_cn,
        cert_allowed_san: defaults.cert_allowed_san,
    }
}
