//! Prometheus metrics of PD's APIs, its members and the cluster's health, and the list of all PD
//! metrics.

use std::sync::LazyLock;

use pd_core::metrics::registered;
use prometheus::core::Collector;
use prometheus::{
    CounterVec, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, Opts,
    exponential_buckets,
};
use runtime::{Runtime, Shutdown};

/// Heartbeats of regions by outcome.
pub(crate) static REGION_HEARTBEATS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    registered(IntCounterVec::new(
        Opts::new("pd_region_heartbeats_total", "Region heartbeats by outcome"),
        &["status"],
    ))
});

fn by_type(name: &str, help: &str) -> GaugeVec {
    registered(GaugeVec::new(Opts::new(name, help), &["type"]))
}

pub(crate) static CLUSTER_STATUS: LazyLock<GaugeVec> = LazyLock::new(|| {
    let help = "Number of stores by state, and their storage size and capacity";
    by_type("pd_cluster_status", help)
});

pub(crate) static REGIONS_STATUS: LazyLock<GaugeVec> = LazyLock::new(|| {
    let help = "Number of regions with a missing, extra, down, pending, offline or learner peer";
    by_type("pd_regions_status", help)
});

pub(crate) static PROBLEMS: LazyLock<GaugeVec> = LazyLock::new(|| {
    let help = "Number of stores, members or regions with each condition of `tikv-ctl status`";
    by_type("pd_cluster_problems", help)
});

pub(crate) static VERDICT: LazyLock<GaugeVec> = LazyLock::new(|| {
    let help = "1 for the current verdict of `tikv-ctl status`, and 0 for the others";
    by_type("pd_cluster_verdict", help)
});

pub(crate) static LAST_BACKUP: LazyLock<GaugeVec> = LazyLock::new(|| {
    let help = "Unix time of the last `tikv-ctl backup` of the whole cluster, or 0 without one";
    by_type("pd_backup_last_success_timestamp_seconds", help)
});

pub(crate) static LAST_SCOPED_BACKUP: LazyLock<GaugeVec> = LazyLock::new(|| {
    let name = "pd_backup_scope_last_success_timestamp_seconds";
    let help = "Unix time of the last `tikv-ctl backup` of a keyspace or a key range";
    registered(GaugeVec::new(Opts::new(name, help), &["type", "scope"]))
});

fn request_units(name: &str, kind: &str) -> CounterVec {
    let help = format!("Request units that the {kind}s of each resource group have consumed");
    registered(CounterVec::new(Opts::new(name, help), &["name", "type"]))
}

pub(crate) static READ_UNITS: LazyLock<CounterVec> = LazyLock::new(|| {
    request_units(
        "resource_manager_resource_unit_read_request_unit_sum",
        "read",
    )
});
pub(crate) static WRITE_UNITS: LazyLock<CounterVec> = LazyLock::new(|| {
    request_units(
        "resource_manager_resource_unit_write_request_unit_sum",
        "write",
    )
});

static IS_LEADER: LazyLock<IntGauge> = LazyLock::new(|| {
    registered(IntGauge::new(
        "etcd_server_is_leader",
        "Whether this member is the PD leader",
    ))
});

/// Whether this member knows a PD leader.
pub static HAS_LEADER: LazyLock<IntGauge> = LazyLock::new(|| {
    registered(IntGauge::new(
        "etcd_server_has_leader",
        "Whether this member knows a PD leader",
    ))
});

fn seconds(name: &str, help: &str) -> HistogramOpts {
    let buckets = exponential_buckets(0.0001, 2.0, 18).unwrap_or_default();
    HistogramOpts::new(name, help).buckets(buckets)
}

/// Seconds that a synced write of a member's Raft log takes.
pub static WAL_FSYNC_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    let help = "Duration of a synced write to the Raft log of a PD member";
    registered(Histogram::with_opts(seconds(
        "etcd_disk_wal_fsync_duration_seconds",
        help,
    )))
});

/// Seconds of a round trip to another member, by that member's id.
pub static ROUND_TRIP_SECONDS: LazyLock<HistogramVec> = LazyLock::new(|| {
    let help = "Round-trip time to another PD member";
    let opts = seconds("etcd_network_peer_round_trip_time_seconds", help);
    registered(HistogramVec::new(opts, &["To"]))
});

/// Counts this process as the PD leader until `stop`, and then withdraws the cluster-wide figures.
pub(crate) fn count_as_leader(runtime: &Runtime, stop: Shutdown) {
    // When PD instances succeed each other in one process, the next may start before this one ends.
    IS_LEADER.inc();
    HAS_LEADER.set(1);
    drop(runtime.spawner.spawn(async move {
        stop.wait().await;
        IS_LEADER.dec();
        if IS_LEADER.get() == 0 {
            for gauges in [
                &CLUSTER_STATUS,
                &REGIONS_STATUS,
                &PROBLEMS,
                &VERDICT,
                &LAST_BACKUP,
                &LAST_SCOPED_BACKUP,
            ] {
                gauges.reset();
            }
        }
    }));
}

/// Returns every PD metric.
pub fn all() -> Vec<&'static dyn Collector> {
    let own: [&'static dyn Collector; 13] = [
        &*READ_UNITS,
        &*WRITE_UNITS,
        &*REGION_HEARTBEATS,
        &*CLUSTER_STATUS,
        &*REGIONS_STATUS,
        &*PROBLEMS,
        &*VERDICT,
        &*LAST_BACKUP,
        &*LAST_SCOPED_BACKUP,
        &*IS_LEADER,
        &*HAS_LEADER,
        &*WAL_FSYNC_SECONDS,
        &*ROUND_TRIP_SECONDS,
    ];
    [pd_core::metrics::all(), pd_gc::metrics::all(), own.into()].concat()
}
