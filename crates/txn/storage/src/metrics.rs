//! Metrics of this crate. A series has TiKV's name where the meaning is the same.
//! Must never: carry a key, or a label whose values a client chooses.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets,
    register_histogram, register_histogram_vec, register_int_counter_vec, register_int_gauge,
    register_int_gauge_vec,
};

use crate::thread_metrics::{ThreadCounters, ThreadHistograms};

fn duration_buckets() -> Vec<f64> {
    // 10 µs to about 5 minutes.
    exponential_buckets(0.000_01, 2.0, 25).unwrap_or_default()
}

fn counter(name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register_int_counter_vec!(name, help, labels).expect("a series is registered once")
}

fn histogram(name: &str, help: &str, labels: &[&str]) -> HistogramVec {
    register_histogram_vec!(name, help, labels, duration_buckets())
        .expect("a series is registered once")
}

/// Requests by command.
pub(crate) static COMMANDS: LazyLock<ThreadCounters<1>> = LazyLock::new(|| {
    ThreadCounters::register(
        "tikv_storage_command_total",
        "Total number of commands received.",
        ["type"],
    )
});

/// Commands rejected because the scheduler or the read pool was busy.
pub(crate) static TOO_BUSY_TOTAL: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_scheduler_too_busy_total",
        "Total number of commands rejected because the scheduler was busy.",
        &["type"],
    )
});

/// Stages that write commands passed: `snapshot`, `process`, `write`, `done`, `error`.
pub(crate) static STAGES: LazyLock<ThreadCounters<2>> = LazyLock::new(|| {
    ThreadCounters::register(
        "tikv_scheduler_stage_total",
        "Total number of commands at each stage.",
        ["type", "stage"],
    )
});

/// Bytes of write commands admitted and not finished.
pub(crate) static WRITING_BYTES: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_scheduler_writing_bytes",
        "Bytes of pending write commands."
    )
    .expect("a series is registered once")
});

/// Write commands admitted and not finished.
pub(crate) static CONTEXT_TOTAL: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_scheduler_contex_total",
        "Number of pending write commands."
    )
    .expect("a series is registered once")
});

/// Seconds a command waited for its latches.
pub(crate) static LATCH_WAIT: LazyLock<HistogramVec> = LazyLock::new(|| {
    histogram(
        "tikv_scheduler_latch_wait_duration_seconds",
        "Seconds a command waited for its latches.",
        &["type"],
    )
});

pub(crate) static LATCH_WAITS: LazyLock<ThreadHistograms> =
    LazyLock::new(|| ThreadHistograms::of(&LATCH_WAIT));

/// Seconds from the admission of a command to its completion.
pub(crate) static COMMAND_DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    histogram(
        "tikv_scheduler_command_duration_seconds",
        "Seconds from the admission of a command to its completion.",
        &["type"],
    )
});

pub(crate) static COMMAND_DURATIONS: LazyLock<ThreadHistograms> =
    LazyLock::new(|| ThreadHistograms::of(&COMMAND_DURATION));

/// Entries touched while reading, by command, column family and operation.
pub(crate) static SCANNED: LazyLock<ThreadCounters<3>> = LazyLock::new(|| {
    ThreadCounters::register(
        "tikv_scheduler_kv_scan_details",
        "Entries touched by commands, by column family and operation.",
        ["req", "cf", "tag"],
    )
});

/// Seconds that throttled writes were delayed. Writes without a delay are not recorded.
pub(crate) static THROTTLE_DURATION: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_scheduler_throttle_duration_seconds",
        "Seconds that flow control delayed a write.",
        duration_buckets()
    )
    .expect("a series is registered once")
});

/// 1 for the column family that causes write throttling.
pub(crate) static THROTTLE_CF: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_scheduler_throttle_cf",
        "Whether this column family causes write throttling.",
        &["cf"]
    )
    .expect("a series is registered once")
});

/// Flow control actions: `memtable`, `l0`, `pending_compaction_bytes` or `stall` when throttling
/// starts for that cause, and one more type that counts rejected writes.
pub(crate) static THROTTLE_ACTION_TOTAL: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_scheduler_throttle_action_total",
        "Total number of flow control actions: throttling started, or a write rejected.",
        &["cf", "type"],
    )
});

/// The write limit in bytes per second; 0 while writes are not throttled.
pub(crate) static THROTTLE_FLOW: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_scheduler_throttle_flow",
        "Write limit of flow control in bytes per second; 0 while writes are not throttled."
    )
    .expect("a series is registered once")
});

/// The recent write rate in bytes per second, as measured by flow control.
pub(crate) static WRITE_FLOW: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_scheduler_write_flow",
        "Recent write rate in bytes per second, as measured by flow control."
    )
    .expect("a series is registered once")
});

/// Waiting lock requests (`waiters`), and keys with a waiter or an expected retry (`keys`).
pub(crate) static LOCK_WAITS: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_lock_wait_queue_entries_gauge_vec",
        "Number of waiting pessimistic lock requests, and of the keys that they wait for.",
        &["type"]
    )
    .expect("a series is registered once")
});

/// Memory used by waiting lock requests.
pub(crate) static LOCK_WAIT_BYTES: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_lock_wait_queue_bytes",
        "Bytes of memory used by waiting pessimistic lock requests."
    )
    .expect("a series is registered once")
});

/// Seconds that lock requests waited, whatever ended the wait.
pub(crate) static LOCK_WAIT_DURATION: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_lock_manager_waiter_lifetime_duration",
        "Seconds a lock request waited in its queue.",
        duration_buckets()
    )
    .expect("a series is registered once")
});

/// Ended lock waits: `retry`, `resume`, `timeout`, `deadlock`, `leader_left`; and `no_room` for
/// requests that found the wait queues full.
pub(crate) static LOCK_WAIT_ENDS_TOTAL: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_lock_wait_ends_total",
        "Total number of ended lock waits, by reason.",
        &["reason"],
    )
});

/// Attempts to keep pessimistic locks in memory: `success`, or `full` if they had to be written.
pub(crate) static IN_MEMORY_LOCKS_TOTAL: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counter(
        "tikv_in_memory_pessimistic_locking",
        "Total number of attempts to keep pessimistic locks in memory, by result.",
        &["result"],
    )
});

/// Returns every metric of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*LOCK_WAITS,
        &*LOCK_WAIT_BYTES,
        &*LOCK_WAIT_DURATION,
        &*LOCK_WAIT_ENDS_TOTAL,
        &*IN_MEMORY_LOCKS_TOTAL,
        &*COMMANDS,
        &*TOO_BUSY_TOTAL,
        &*STAGES,
        &*WRITING_BYTES,
        &*CONTEXT_TOTAL,
        &*LATCH_WAIT,
        &*COMMAND_DURATION,
        &*SCANNED,
        &*THROTTLE_DURATION,
        &*THROTTLE_CF,
        &*THROTTLE_ACTION_TOTAL,
        &*THROTTLE_FLOW,
        &*WRITE_FLOW,
    ]
}
