//! Generates `docs/reference/metrics.md` from the registered metrics, plus what the registry does
//! not record: each metric's unit and whether TiKV or PD has the same series.
//!
//! Must never: list a metric that does not exist, or omit one; tests check both directions.

use std::fmt::Write as _;

use prometheus::core::Collector;
use prometheus::proto::MetricType;

/// The upstream component that exposes a series with the same name and meaning.
#[derive(Clone, Copy)]
enum Upstream {
    Tikv,
    Pd,
    None,
}

/// Name, unit and upstream component of each metric, sorted by name.
const NOTES: &[(&str, &str, Upstream)] = &[
    (
        "etcd_disk_wal_fsync_duration_seconds",
        "seconds",
        Upstream::Pd,
    ),
    (
        "etcd_network_peer_round_trip_time_seconds",
        "seconds",
        Upstream::Pd,
    ),
    ("etcd_server_has_leader", "0 or 1", Upstream::Pd),
    ("etcd_server_is_leader", "0 or 1", Upstream::Pd),
    (
        "pd_backup_last_success_timestamp_seconds",
        "seconds",
        Upstream::None,
    ),
    (
        "pd_backup_scope_last_success_timestamp_seconds",
        "seconds",
        Upstream::None,
    ),
    (
        "pd_cluster_problems",
        "stores, members, regions",
        Upstream::None,
    ),
    ("pd_cluster_status", "stores, regions, bytes", Upstream::Pd),
    ("pd_cluster_verdict", "0 or 1", Upstream::None),
    ("pd_gc_resolved_locks_total", "locks", Upstream::None),
    ("pd_gc_runs_total", "runs", Upstream::None),
    ("pd_metadata_group_changes", "changes", Upstream::None),
    (
        "pd_metadata_write_duration_seconds",
        "seconds",
        Upstream::None,
    ),
    ("pd_region_heartbeats_total", "heartbeats", Upstream::None),
    ("pd_regions_status", "regions", Upstream::Pd),
    ("pd_tso_events", "events", Upstream::Pd),
    ("pd_tso_timestamps_total", "timestamps", Upstream::None),
    (
        "resource_manager_resource_unit_read_request_unit_sum",
        "request units",
        Upstream::Pd,
    ),
    (
        "resource_manager_resource_unit_write_request_unit_sum",
        "request units",
        Upstream::Pd,
    ),
    ("tikv_api_errors_total", "errors", Upstream::None),
    ("tikv_api_expiry_delay_seconds", "seconds", Upstream::None),
    ("tikv_api_expiry_failures_total", "failures", Upstream::None),
    (
        "tikv_api_repeated_requests_total",
        "requests",
        Upstream::None,
    ),
    (
        "tikv_api_request_duration_seconds",
        "seconds",
        Upstream::None,
    ),
    ("tikv_api_watches", "watches", Upstream::None),
    ("tikv_cdc_captured_region_total", "regions", Upstream::Tikv),
    (
        "tikv_cdc_min_resolved_ts_lag",
        "milliseconds",
        Upstream::Tikv,
    ),
    ("tikv_cdc_min_resolved_ts_region", "id", Upstream::Tikv),
    ("tikv_cdc_sink_memory_bytes", "bytes", Upstream::Tikv),
    (
        "tikv_coprocessor_request_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_coprocessor_request_error", "requests", Upstream::Tikv),
    (
        "tikv_coprocessor_request_handle_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_coprocessor_response_bytes", "bytes", Upstream::Tikv),
    ("tikv_coprocessor_rocksdb_perf", "events", Upstream::Tikv),
    ("tikv_coprocessor_scan_keys", "versions", Upstream::Tikv),
    ("tikv_critical_error_total", "errors", Upstream::Tikv),
    ("tikv_engine_wal_file_synced", "syncs", Upstream::Tikv),
    ("tikv_engine_write_stall", "microseconds", Upstream::Tikv),
    (
        "tikv_gc_collected_safe_point",
        "milliseconds",
        Upstream::None,
    ),
    ("tikv_gc_failures_total", "GC passes", Upstream::None),
    (
        "tikv_gc_oldest_garbage_timestamp",
        "milliseconds",
        Upstream::None,
    ),
    ("tikv_gc_versions_total", "versions", Upstream::None),
    (
        "tikv_gcworker_autogc_safe_point",
        "timestamp",
        Upstream::Tikv,
    ),
    ("tikv_grpc_msg_duration_seconds", "seconds", Upstream::Tikv),
    ("tikv_grpc_msg_fail_total", "requests", Upstream::Tikv),
    ("tikv_grpc_proxy_msg_total", "calls", Upstream::Tikv),
    (
        "tikv_grpc_request_source_counter_vec",
        "requests",
        Upstream::Tikv,
    ),
    (
        "tikv_grpc_request_source_duration_vec",
        "microseconds",
        Upstream::Tikv,
    ),
    (
        "tikv_in_memory_pessimistic_locking",
        "requests",
        Upstream::Tikv,
    ),
    ("tikv_load_base_split_event", "splits", Upstream::Tikv),
    (
        "tikv_lock_manager_waiter_lifetime_duration",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_lock_wait_ends_total", "requests", Upstream::None),
    ("tikv_lock_wait_queue_bytes", "bytes", Upstream::None),
    (
        "tikv_lock_wait_queue_entries_gauge_vec",
        "requests, keys",
        Upstream::Tikv,
    ),
    (
        "tikv_log_backup_flush_failures_total",
        "attempts",
        Upstream::None,
    ),
    (
        "tikv_log_backup_flushed_bytes_total",
        "bytes",
        Upstream::None,
    ),
    ("tikv_log_backup_handle_kv_batch", "entries", Upstream::Tikv),
    ("tikv_memory_quota_capacity_bytes", "bytes", Upstream::None),
    ("tikv_memory_quota_used_bytes", "bytes", Upstream::None),
    ("tikv_pd_heartbeat_tick_total", "regions", Upstream::Tikv),
    ("tikv_raft_entries_caches", "bytes", Upstream::Tikv),
    (
        "tikv_raftstore_append_log_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    (
        "tikv_raftstore_apply_log_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_raftstore_entry_fetches", "reads", Upstream::Tikv),
    ("tikv_raftstore_log_lag", "entries", Upstream::Tikv),
    ("tikv_raftstore_proposal_total", "requests", Upstream::Tikv),
    (
        "tikv_raftstore_raft_sent_message_total",
        "messages",
        Upstream::Tikv,
    ),
    ("tikv_raftstore_region_count", "regions", Upstream::Tikv),
    ("tikv_raftstore_region_size", "bytes", Upstream::Tikv),
    ("tikv_raftstore_replica_read_total", "reads", Upstream::None),
    (
        "tikv_raftstore_round_duration_seconds",
        "seconds",
        Upstream::None,
    ),
    (
        "tikv_raftstore_snapshot_rejected_total",
        "snapshots",
        Upstream::None,
    ),
    (
        "tikv_resolved_ts_min_safe_ts_gap_millis",
        "milliseconds",
        Upstream::Tikv,
    ),
    (
        "tikv_scheduler_command_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_scheduler_contex_total", "commands", Upstream::Tikv),
    ("tikv_scheduler_kv_scan_details", "entries", Upstream::Tikv),
    (
        "tikv_scheduler_latch_wait_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_scheduler_stage_total", "commands", Upstream::Tikv),
    (
        "tikv_scheduler_throttle_action_total",
        "actions",
        Upstream::Tikv,
    ),
    ("tikv_scheduler_throttle_cf", "0 or 1", Upstream::Tikv),
    (
        "tikv_scheduler_throttle_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    (
        "tikv_scheduler_throttle_flow",
        "bytes per second",
        Upstream::Tikv,
    ),
    ("tikv_scheduler_too_busy_total", "commands", Upstream::Tikv),
    (
        "tikv_scheduler_write_flow",
        "bytes per second",
        Upstream::Tikv,
    ),
    ("tikv_scheduler_writing_bytes", "bytes", Upstream::Tikv),
    ("tikv_scrub_errors_total", "errors", Upstream::None),
    (
        "tikv_scrub_last_pass_timestamp_seconds",
        "seconds",
        Upstream::None,
    ),
    ("tikv_scrub_read_bytes_total", "bytes", Upstream::None),
    ("tikv_server_cpu_cores_quota", "cores", Upstream::Tikv),
    (
        "tikv_server_grpc_req_batch_size",
        "requests",
        Upstream::Tikv,
    ),
    (
        "tikv_server_grpc_resp_batch_size",
        "responses",
        Upstream::Tikv,
    ),
    ("tikv_server_link_fallbacks", "streams", Upstream::None),
    ("tikv_server_links", "connections", Upstream::None),
    (
        "tikv_server_raft_message_recv_total",
        "messages",
        Upstream::Tikv,
    ),
    (
        "tikv_server_raft_refused_total",
        "messages, streams",
        Upstream::None,
    ),
    (
        "tikv_server_report_failure_msg_total",
        "messages",
        Upstream::Tikv,
    ),
    (
        "tikv_server_snapshot_resumed_total",
        "connections",
        Upstream::None,
    ),
    ("tikv_storage_command_total", "commands", Upstream::Tikv),
    (
        "tikv_storage_engine_async_request_duration_seconds",
        "seconds",
        Upstream::Tikv,
    ),
    ("tikv_store_size_bytes", "bytes", Upstream::Tikv),
];

const OF_THE_PROCESS: &str = "\n## Process metrics\n\n\
    On Linux the server also exposes the standard Prometheus process metrics: `process_cpu_seconds_total`, `process_max_fds`, \
    `process_open_fds`, `process_resident_memory_bytes`, `process_start_time_seconds`, `process_threads` and \
    `process_virtual_memory_bytes`.\n";

const ALERTS: &str = "\n## Alert rules of TiKV and PD\n\n\
    [monitoring.md](../operate/monitoring.md) has alert rules written for this server. Of the rules that TiKV and PD \
    publish, these find their metrics here:\n\n\
    | rules | metric |\n|---|---|\n\
    | `PD_cluster_down_tikv_nums`, `PD_cluster_lost_connect_tikv_nums`, `PD_cluster_unhealthy_tikv_nums`, `PD_cluster_low_space`, `PD_cluster_slow_tikv_nums`, `TiKV_space_used_more_than_80%` | `pd_cluster_status` |\n\
    | `PD_down_peer_region_nums`, `PD_pending_peer_region_count` | `pd_regions_status` |\n\
    | `PD_etcd_write_disk_latency` | `etcd_disk_wal_fsync_duration_seconds` |\n\
    | `PD_etcd_network_peer_latency` | `etcd_network_peer_round_trip_time_seconds` |\n\
    | `PD_leader_change`, `PD_system_time_slow` | `pd_tso_events` |\n\
    | `PD_node_restart`, `TiKV_node_restart` | `process_start_time_seconds` |\n\
    | `TiKV_approximate_region_size` | `tikv_raftstore_region_size` |\n\
    | `TiKV_async_request_snapshot_duration_seconds`, `TiKV_async_request_write_duration_seconds` | `tikv_storage_engine_async_request_duration_seconds` |\n\
    | `TiKV_critical_error` | `tikv_critical_error_total` |\n\
    | `TiKV_leader_drops` | `tikv_pd_heartbeat_tick_total` |\n\
    | `TiKV_memory_used_too_fast` | `process_resident_memory_bytes` |\n\
    | `TiKV_raft_append_log_duration_secs` | `tikv_raftstore_append_log_duration_seconds` |\n\
    | `TiKV_raft_apply_log_duration_secs` | `tikv_raftstore_apply_log_duration_seconds` |\n\
    | `TiKV_raft_log_lag` | `tikv_raftstore_log_lag` |\n\
    | `TiKV_scheduler_command_duration_seconds` | `tikv_scheduler_command_duration_seconds` |\n\
    | `TiKV_scheduler_context_total` | `tikv_scheduler_contex_total` |\n\
    | `TiKV_scheduler_latch_wait_duration_seconds` | `tikv_scheduler_latch_wait_duration_seconds` |\n\
    | `TiKV_server_report_failure_msg_total` | `tikv_server_report_failure_msg_total` |\n\
    | `TiKV_write_stall` | `tikv_engine_write_stall` |\n\
    \n\
    The other rules never fire, which looks like a healthy cluster. They need metrics that this server does \
    not export: those for thread CPU, channels and worker queues, Raft ready and tick durations, snapshot \
    traffic, GC tasks, the coprocessor, PD's checkers and quotas, and the clients. \
    `PD_miss_peer_region_count` selects the type `miss_peer_region_count`; change it to \
    `miss-peer-region-count`.\n";

/// Returns the text of `docs/reference/metrics.md`.
pub fn text() -> String {
    let mut text = String::from(
        "# Metrics\n\n\
         Generated from the registered metrics by `cargo xtask codegen`; do not edit.\n\n\
         `GET /metrics` on the [status server](status-server.md) returns these metrics in the Prometheus text \
         format. A metric appears after its first event, and only with the label values \
         that have occurred. A histogram `x` is exposed as `x_bucket`, `x_sum` and `x_count`. The `pd_` and \
         `etcd_` metrics are those of the embedded placement driver (PD); a `pd-server` exposes them on its client \
         port. Only the PD leader has `pd_cluster_*` and `pd_regions_status`. *Also of* says whether TiKV or PD has a metric with the \
         same name and meaning, so that its dashboards and alerts apply; the other metrics exist only here.\n\n\
         | name | type | labels | unit | meaning | also of |\n\
         |---|---|---|---|---|---|\n",
    );
    let mut rows: Vec<String> = super::all().into_iter().flat_map(rows_of).collect();
    rows.sort();
    for row in rows {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{row}");
    }
    text.push_str(OF_THE_PROCESS);
    text.push_str(ALERTS);
    text
}

fn rows_of(metric: &'static dyn Collector) -> Vec<String> {
    let families = metric.collect();
    let kind = families
        .first()
        .map(prometheus::proto::MetricFamily::get_field_type);
    let row = |desc: &&prometheus::core::Desc| {
        let name = &desc.fq_name;
        let kind = kind.map_or("unknown", kind_name);
        let labels: Vec<String> = desc
            .variable_labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect();
        let labels = labels.join(", ");
        let note = NOTES.iter().find(|(noted, ..)| noted == name);
        let (unit, also) = note.map_or(("", Upstream::None), |&(_, unit, also)| (unit, also));
        let also = match also {
            Upstream::Tikv => "TiKV",
            Upstream::Pd => "PD",
            Upstream::None => "",
        };
        let help = desc.help.trim_end_matches('.');
        format!("| `{name}` | {kind} | {labels} | {unit} | {help} | {also} |")
    };
    metric.desc().iter().map(row).collect()
}

fn kind_name(kind: MetricType) -> &'static str {
    match kind {
        MetricType::COUNTER => "counter",
        MetricType::GAUGE => "gauge",
        MetricType::SUMMARY => "summary",
        MetricType::UNTYPED => "untyped",
        MetricType::HISTOGRAM => "histogram",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The source files that declare metrics.
    const SOURCES: &[&str] = &[
        include_str!("../../../store_tasks/src/metrics.rs"),
        include_str!("../../../../engine/kv/src/metrics.rs"),
        include_str!("../../../../txn/storage/src/metrics.rs"),
        include_str!("../../../../txn/gc/src/metrics.rs"),
        include_str!("../../../service/src/metrics.rs"),
        include_str!("../../../service/src/pushdown/metrics.rs"),
        include_str!("../../../../pd/pd/src/metrics.rs"),
        include_str!("../../../../pd/pd_core/src/metrics.rs"),
        include_str!("../../../../pd/pd_gc/src/metrics.rs"),
        include_str!("../../../../raft/raft_log_engine/src/metrics.rs"),
        include_str!("../../../../raft/raft_transport/src/metrics.rs"),
        include_str!("../../../../raft/raftkv/src/metrics.rs"),
        include_str!("../../../../backup/change_feed/src/metrics.rs"),
        include_str!("../../../../backup/log_backup/src/metrics.rs"),
        include_str!("../../../http_api/src/metrics.rs"),
    ];

    fn listed() -> BTreeSet<String> {
        let names = super::super::all().into_iter().flat_map(Collector::desc);
        names.map(|desc| desc.fq_name.clone()).collect()
    }

    /// Returns the string literals that are metric names.
    fn declared() -> BTreeSet<String> {
        let literals = SOURCES.iter().flat_map(|source| source.split('"'));
        literals
            .filter(|text| {
                ["tikv_", "pd_", "etcd_", "resource_manager_"]
                    .iter()
                    .any(|of| text.starts_with(of))
            })
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn every_metric_that_is_declared_is_listed() {
        assert_eq!(declared(), listed());
    }

    #[test]
    fn every_metric_has_a_note_and_every_note_a_metric() {
        let noted: Vec<String> = NOTES.iter().map(|(name, ..)| (*name).to_owned()).collect();
        assert!(noted.is_sorted());
        assert_eq!(noted.into_iter().collect::<BTreeSet<_>>(), listed());
    }

    #[test]
    fn row_has_the_type_labels_and_help_of_its_metric() {
        let row = "| `tikv_scheduler_stage_total` | counter | `type`, `stage` | commands | \
                   Total number of commands at each stage | TiKV |";
        let text = text();
        assert!(text.contains(row), "{text}");
        assert!(
            text.contains("| `tikv_scheduler_writing_bytes` | gauge |  | bytes |"),
            "{text}"
        );
        assert!(
            text.contains("| `pd_metadata_write_duration_seconds` | histogram |"),
            "{text}"
        );
        assert!(!text.contains("unknown"), "{text}");
    }
}
