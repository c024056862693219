//! Generates `docs/operate/monitoring/grafana.json`, the Grafana dashboard.
//!
//! It uses only built-in panel types, and only series that a healthy cluster under load exposes: an
//! empty panel always means a fault or no traffic.

use serde_json::{Value, json};

use super::alerts::JOBS;

/// The width of Grafana's grid.
const GRID_WIDTH: usize = 24;
const PANELS_PER_LINE: usize = 3;
const PANEL_HEIGHT: usize = 7;

/// A time series panel.
struct Panel {
    title: &'static str,
    /// The id of a Grafana unit.
    unit: &'static str,
    expr: String,
    /// The labels that distinguish the series.
    by: &'static str,
}

/// Adds the dashboard's variables to a selector. PD's cluster-wide gauges ignore `$instance`,
/// because only the PD leader has them.
fn select(selector: &str) -> String {
    let (name, matchers) = selector.split_once('{').unwrap_or((selector, ""));
    let mut all = vec![r#"cluster=~"$cluster""#];
    all.extend((!name.starts_with("pd_")).then_some(r#"instance=~"$instance""#));
    all.extend((!name.starts_with("tikv_") && !name.starts_with("pd_")).then_some(JOBS));
    all.extend(matchers.strip_suffix('}'));
    format!("{name}{{{}}}", all.join(", "))
}

fn gauge(title: &'static str, unit: &'static str, selector: &str, by: &'static str) -> Panel {
    let expr = format!("sum by ({by}) ({})", select(selector));
    Panel {
        title,
        unit,
        expr,
        by,
    }
}

fn rate(title: &'static str, unit: &'static str, selector: &str, by: &'static str) -> Panel {
    let expr = format!(
        "sum by ({by}) (rate({}[$__rate_interval]))",
        select(selector)
    );
    Panel {
        title,
        unit,
        expr,
        by,
    }
}

fn p99(title: &'static str, unit: &'static str, buckets: &str, by: &'static str) -> Panel {
    let rates = format!("rate({}[$__rate_interval])", select(buckets));
    let expr = format!("histogram_quantile(0.99, sum by ({by}, le) ({rates}))");
    Panel {
        title,
        unit,
        expr,
        by,
    }
}

/// Returns the title and the panels of each row.
#[rustfmt::skip]
fn rows() -> [(&'static str, Vec<Panel>); 7] {
    let stores = r#"pd_cluster_status{type=~"store_up_count|store_disconnected_count|store_unhealth_count|store_down_count|store_offline_count"}"#;
    let writes = r#"tikv_storage_engine_async_request_duration_seconds_bucket{type="write"}"#;
    [
        ("Health", vec![
            gauge("Verdict", "none", "pd_cluster_verdict", "type"),
            gauge("Problems", "none", "pd_cluster_problems", "type"),
            gauge("Servers up", "none", "up", "instance"),
            gauge("Stores by state", "none", stores, "type"),
            gauge("Unhealthy regions", "none", "pd_regions_status", "type"),
            rate("Errors logged", "ops", "tikv_critical_error_total", "instance"),
        ]),
        ("Requests", vec![
            rate("Requests by type", "reqps", "tikv_grpc_msg_duration_seconds_count", "type"),
            rate("Requests by store", "reqps", "tikv_grpc_msg_duration_seconds_count", "instance"),
            p99("Request duration, p99", "s", "tikv_grpc_msg_duration_seconds_bucket", "type"),
            p99("Command duration, p99", "s", "tikv_scheduler_command_duration_seconds_bucket", "type"),
            p99("Latch wait, p99", "s", "tikv_scheduler_latch_wait_duration_seconds_bucket", "type"),
            gauge("Pessimistic lock waiters", "none", r#"tikv_lock_wait_queue_entries_gauge_vec{type="waiters"}"#, "instance"),
        ]),
        ("Raft", vec![
            gauge("Leaders", "none", r#"tikv_raftstore_region_count{type="leader"}"#, "instance"),
            gauge("Replicas", "none", r#"tikv_raftstore_region_count{type="region"}"#, "instance"),
            p99("Follower lag in entries, p99", "short", "tikv_raftstore_log_lag_bucket", "instance"),
            p99("Replicated write, p99", "s", writes, "instance"),
            p99("Log append, p99", "s", "tikv_raftstore_append_log_duration_seconds_bucket", "instance"),
            p99("Commit to apply, p99", "s", "tikv_raftstore_apply_log_duration_seconds_bucket", "instance"),
            rate("Proposals", "ops", "tikv_raftstore_proposal_total", "type"),
            rate("Raft messages sent", "ops", "tikv_raftstore_raft_sent_message_total", "type"),
            p99("Ready round, p99", "s", "tikv_raftstore_round_duration_seconds_bucket", "instance"),
        ]),
        ("Storage", vec![
            gauge("Used space", "bytes", r#"tikv_store_size_bytes{type="used"}"#, "instance"),
            gauge("Available space", "bytes", r#"tikv_store_size_bytes{type="available"}"#, "instance"),
            rate("Write stall per second", "µs", "tikv_engine_write_stall", "instance"),
        ]),
        ("Change feeds", vec![
            gauge("Subscriptions to regions", "none", "tikv_cdc_captured_region_total", "instance"),
            gauge("Lag of the slowest feed", "ms", "tikv_cdc_min_resolved_ts_lag", "instance"),
            gauge("Region of the slowest feed", "none", "tikv_cdc_min_resolved_ts_region", "instance"),
            gauge("Queued changes and tracked locks", "bytes", "tikv_cdc_sink_memory_bytes", "instance"),
        ]),
        ("PD", vec![
            gauge("PD leader", "none", "etcd_server_is_leader", "instance"),
            rate("Timestamps allocated", "ops", "pd_tso_timestamps_total", "instance"),
            rate("Region heartbeats", "ops", "pd_region_heartbeats_total", "status"),
            p99("WAL fsync, p99", "s", "etcd_disk_wal_fsync_duration_seconds_bucket", "instance"),
            p99("Round trip between members, p99", "s", "etcd_network_peer_round_trip_time_seconds_bucket", "instance, To"),
            p99("Metadata write, p99", "s", "pd_metadata_write_duration_seconds_bucket", "instance"),
        ]),
        ("Processes", vec![
            rate("CPU cores used", "none", "process_cpu_seconds_total", "instance"),
            gauge("Resident memory", "bytes", "process_resident_memory_bytes", "instance"),
            gauge("Open file descriptors", "none", "process_open_fds", "instance"),
        ]),
    ]
}

fn datasource() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}

impl Panel {
    fn json(&self, id: usize, column: usize, y: usize) -> Value {
        let legend: Vec<_> = self
            .by
            .split(", ")
            .map(|it| format!("{{{{{it}}}}}"))
            .collect();
        let width = GRID_WIDTH / PANELS_PER_LINE;
        json!({
            "id": id,
            "type": "timeseries",
            "title": self.title,
            "datasource": datasource(),
            "gridPos": { "x": column * width, "y": y, "w": width, "h": PANEL_HEIGHT },
            "fieldConfig": { "defaults": { "unit": self.unit, "min": 0 }, "overrides": [] },
            "targets": [{ "refId": "A", "expr": self.expr, "legendFormat": legend.join(" to ") }],
        })
    }
}

/// Returns a variable over the values of a target label. "All" also matches targets without it.
fn variable(label: &str, matchers: &str) -> Value {
    json!({
        "name": label,
        "type": "query",
        "datasource": datasource(),
        "query": format!("label_values(up{{{matchers}}}, {label})"),
        // Reload when the time range changes.
        "refresh": 2,
        "multi": true,
        "includeAll": true,
        "allValue": ".*",
        "current": { "text": "All", "value": "$__all" },
    })
}

/// Returns the text of `docs/operate/monitoring/grafana.json`.
pub fn text() -> String {
    let (mut panels, mut y) = (Vec::new(), 0);
    for (title, row) in rows() {
        let position = json!({ "x": 0, "y": y, "w": GRID_WIDTH, "h": 1 });
        let id = panels.len() + 1;
        panels.push(json!({ "id": id, "type": "row", "title": title, "gridPos": position }));
        y += 1;
        for line in row.chunks(PANELS_PER_LINE) {
            for (column, panel) in line.iter().enumerate() {
                panels.push(panel.json(panels.len() + 1, column, y));
            }
            y += PANEL_HEIGHT;
        }
    }
    let dashboard = json!({
        "uid": "tikv-overview",
        "title": "TiKV overview",
        "description": "Generated by `cargo xtask codegen`; see docs/operate/monitoring.md.",
        "schemaVersion": 36,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        // A crosshair that all panels share.
        "graphTooltip": 1,
        "templating": { "list": [
            { "name": "datasource", "type": "datasource", "query": "prometheus" },
            variable("cluster", JOBS),
            variable("instance", &format!(r#"{JOBS}, cluster=~"$cluster""#)),
        ] },
        "panels": panels,
    });
    format!("{dashboard:#}\n")
}
