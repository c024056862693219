//! Node metrics, under TiKV's series names. Nodes in the same process share them.

use std::sync::LazyLock;

use cluster_control::Traffic;
use node_config::sys;
use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{
    Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets,
    register_histogram, register_int_counter, register_int_counter_vec, register_int_gauge,
    register_int_gauge_vec,
};
use runtime::quota::{Quota, Usage};

/// Space of the store: `capacity`, `available` and `used`.
pub(crate) static STORE_SIZE: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_store_size_bytes",
        "Capacity, available and used bytes of the store, as reported to PD",
        &["type"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

/// Updated by [`refresh`].
static CRITICAL_ERRORS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_critical_error_total",
        "Messages logged at the ERROR level; each needs an operator's attention",
        &["type"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static WRITE_STALL: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_engine_write_stall",
        "Total duration of RocksDB write stalls in microseconds since the engine was opened",
        &["db", "type"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static LOG_LAG: LazyLock<Histogram> = LazyLock::new(|| {
    let help = "Committed entries that the slowest replica of a region lacks, at each health probe";
    histogram("tikv_raftstore_log_lag", help, 1.0)
});

/// The duration of synced writes to the Raft log.
pub static APPEND_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    let help = "Duration of synced writes to the Raft log";
    histogram("tikv_raftstore_append_log_duration_seconds", help, 0.0001)
});

pub(crate) static HEARTBEAT_TICK: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_pd_heartbeat_tick_total",
        "Replicas (`region`) and leaders (`leader`) on the store at its last heartbeat",
        &["type"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static SAFE_TS_GAP: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_resolved_ts_min_safe_ts_gap_millis",
        "How far the lowest safe timestamp of the store's replicas is behind PD's timestamp"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static SCRUB_ERRORS: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_scrub_errors_total",
        "Files and regions that the scrub has failed to read"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static SCRUB_FINISHED_AT: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_scrub_last_pass_timestamp_seconds",
        "When the scrub has last finished a pass, or 0 if it has not since the start"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static SCRUB_BYTES: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_scrub_read_bytes_total",
        "Bytes of keys and values that the scrub has read"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

/// TiDB reads it for `CALIBRATE RESOURCE`.
static CPU_CORES: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_server_cpu_cores_quota",
        "CPU cores that the process may use"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static QUOTA_USED: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_memory_quota_used_bytes",
        "Memory held in a quota and in the quotas below it",
        &["quota"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static QUOTA_CAPACITY: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_memory_quota_capacity_bytes",
        "Capacity of a memory quota",
        &["quota"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

fn histogram(name: &str, help: &str, first_bucket: f64) -> Histogram {
    let buckets = exponential_buckets(first_bucket, 2.0, 20).unwrap_or_default();
    register_histogram!(name, help, buckets)
        .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
}

/// Returns the counts of the clients' reads and writes, from the gRPC request durations.
pub(crate) fn traffic() -> Traffic {
    const READS: [&str; 3] = ["_get", "_scan", "_checksum"];
    let mut traffic = Traffic::default();
    let is_duration = |it: &&dyn Collector| {
        it.desc()
            .iter()
            .any(|it| it.fq_name == "tikv_grpc_msg_duration_seconds")
    };
    let families = service::metrics::all()
        .into_iter()
        .filter(is_duration)
        .flat_map(Collector::collect);
    for series in families.flat_map(|mut it| it.take_metric()) {
        let rpc = series.get_label().first().map_or("", |it| it.get_value());
        if !rpc.starts_with("kv_") && !rpc.starts_with("raw_") {
            continue;
        }
        let histogram = series.get_histogram();
        match READS.iter().any(|it| rpc.contains(it)) {
            true => traffic.reads += histogram.get_sample_count(),
            false => traffic.writes += histogram.get_sample_count(),
        }
        traffic
            .latency
            .resize(histogram.get_bucket().len(), (0.0, 0));
        for (sum, bucket) in traffic.latency.iter_mut().zip(histogram.get_bucket()) {
            *sum = (
                bucket.get_upper_bound(),
                sum.1 + bucket.get_cumulative_count(),
            );
        }
    }
    traffic
}

/// Returns the metrics of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*STORE_SIZE,
        &*CRITICAL_ERRORS,
        &*WRITE_STALL,
        &*LOG_LAG,
        &*APPEND_SECONDS,
        &*HEARTBEAT_TICK,
        &*SAFE_TS_GAP,
        &*SCRUB_ERRORS,
        &*SCRUB_FINISHED_AT,
        &*SCRUB_BYTES,
        &*CPU_CORES,
        &*QUOTA_USED,
        &*QUOTA_CAPACITY,
    ]
}

/// Sets the [`STORE_SIZE`] series with the label `kind`.
pub(crate) fn store_size(kind: &str, bytes: u64) {
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    STORE_SIZE.with_label_values(&[kind]).set(bytes);
}

/// Sets the total write stall duration of the key-value engine.
pub(crate) fn write_stall(micros: u64) {
    let micros = i64::try_from(micros).unwrap_or(i64::MAX);
    let labels = &["kv", "write_stall_total"];
    WRITE_STALL.with_label_values(labels).set(micros);
}

/// Sets the series of `quota` and its children. Connections get none, because their number has no
/// bound.
fn set_quota_usage(quota: &Usage) {
    let labels = &[quota.name.as_str()];
    let used = i64::try_from(quota.used).unwrap_or(i64::MAX);
    let capacity = i64::try_from(quota.capacity).unwrap_or(i64::MAX);

    QUOTA_USED.with_label_values(labels).set(used);
    QUOTA_CAPACITY.with_label_values(labels).set(capacity);
    quota.children.iter().for_each(set_quota_usage);
}

/// Copies counters that are maintained elsewhere, such as those of the quotas below `memory`. Call
/// it before gathering metrics.
pub fn refresh(memory: &Quota) {
    // Serialized so that two concurrent scrapes do not add the same increment twice.
    static REFRESH_LOCK: Mutex<()> = Mutex::new(());
    let _guard = REFRESH_LOCK.lock();

    CPU_CORES.set(sys::cpu_count() as i64);
    set_quota_usage(&memory.usage());

    // Create the series at zero: `rate()` ignores the first sample of a series.
    let counter = CRITICAL_ERRORS.with_label_values(&["log"]);
    counter.inc_by(logger::error_count().saturating_sub(counter.get()));
}
