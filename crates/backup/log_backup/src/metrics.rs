//! Metrics of this crate, with TiKV's names where the series is the same.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    Histogram, IntCounter, exponential_buckets, register_histogram, register_int_counter,
};

/// `br log status` takes its rate from the sum of this series.
pub(crate) static ENTRIES: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_log_backup_handle_kv_batch",
        "Entries that log backup has taken at once",
        exponential_buckets(1.0, 4.0, 8).expect("the buckets ascend")
    )
    .expect("a series is registered once")
});

pub(crate) static FLUSHED_BYTES: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_log_backup_flushed_bytes_total",
        "Bytes of data objects that log backup has written"
    )
    .expect("a series is registered once")
});

pub(crate) static FAILURES: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_log_backup_flush_failures_total",
        "Attempts to flush the log that have failed"
    )
    .expect("a series is registered once")
});

/// Returns all metrics of this crate.
#[must_use]
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*ENTRIES, &*FLUSHED_BYTES, &*FAILURES]
}
