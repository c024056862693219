//! The metrics of coprocessor requests, under TiKV's series names.

use std::sync::LazyLock;
use std::time::Duration;

use kvproto::coprocessor::Response;
use prometheus::core::Collector;
use prometheus::{
    HistogramVec, IntCounter, IntCounterVec, exponential_buckets, register_histogram_vec,
    register_int_counter, register_int_counter_vec,
};
use tracker::Tracker;

fn histogram(name: &str, help: &str, first_bucket: f64) -> HistogramVec {
    let buckets = exponential_buckets(first_bucket, 2.0, 22).unwrap_or_default();

    register_histogram_vec!(name, help, &["req"], buckets).expect("a series is registered once")
}

fn counter(name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register_int_counter_vec!(name, help, labels).expect("a series is registered once")
}

static DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    histogram(
        "tikv_coprocessor_request_duration_seconds",
        "Duration of coprocessor requests, with their waits",
        0.000_05,
    )
});

static HANDLE_DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    histogram(
        "tikv_coprocessor_request_handle_seconds",
        "Time for which coprocessor requests ran on a thread",
        0.000_05,
    )
});

static SCANNED_VERSIONS: LazyLock<HistogramVec> = LazyLock::new(|| {
    histogram(
        "tikv_coprocessor_scan_keys",
        "MVCC versions that coprocessor requests scanned",
        1.0,
    )
});

static ENGINE_READS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_coprocessor_rocksdb_perf",
        "Tombstones, entries and blocks that RocksDB passed or read for coprocessor requests",
        &["req", "metric"],
    )
});

static ERRORS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_coprocessor_request_error",
        "Coprocessor requests that returned no result",
        &["reason"],
    )
});

static RESPONSE_BYTES: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_coprocessor_response_bytes",
        "Bytes of the results of coprocessor requests"
    )
    .expect("a series is registered once")
});

pub(crate) fn all() -> [&'static dyn Collector; 6] {
    [
        &*DURATION,
        &*HANDLE_DURATION,
        &*SCANNED_VERSIONS,
        &*ENGINE_READS,
        &*ERRORS,
        &*RESPONSE_BYTES,
    ]
}

fn error_reason(response: &Response) -> Option<&'static str> {
    if response.get_region_error().has_server_is_busy() {
        Some("server_is_busy")
    } else if response.has_region_error() {
        Some("region_error")
    } else if response.has_locked() {
        Some("meet_lock")
    } else {
        (!response.other_error.is_empty()).then_some("other")
    }
}

/// Records a request with its further tasks.
pub(super) fn record(request_type: i64, response: &Response, cost: &Tracker, elapsed: Duration) {
    let label = match request_type {
        coprocessor::DAG => "select",
        coprocessor::ANALYZE => "analyze",
        coprocessor::CHECKSUM => "checksum",
        _ => "unknown",
    };
    let observe = |series: &HistogramVec, value| series.with_label_values(&[label]).observe(value);
    let process_time = Duration::from_nanos(cost.time.process_ns);

    observe(&DURATION, elapsed.as_secs_f64());
    observe(&HANDLE_DURATION, process_time.as_secs_f64());
    observe(&SCANNED_VERSIONS, cost.scan.total_versions as f64);

    for (metric, count) in [
        (
            "internal_delete_skipped_count",
            cost.scan.engine_delete_skipped,
        ),
        ("internal_key_skipped_count", cost.scan.engine_key_skipped),
        ("block_cache_hit_count", cost.scan.block_cache_hits),
        ("block_read_count", cost.scan.block_reads),
        ("block_read_byte", cost.scan.block_read_bytes),
    ] {
        if count > 0 {
            ENGINE_READS
                .with_label_values(&[label, metric])
                .inc_by(count);
        }
    }

    let task_bytes = response.batch_responses.iter().map(|task| task.data.len());
    RESPONSE_BYTES.inc_by((response.data.len() + task_bytes.sum::<usize>()) as u64);
    if let Some(reason) = error_reason(response) {
        ERRORS.with_label_values(&[reason]).inc();
    }
}
