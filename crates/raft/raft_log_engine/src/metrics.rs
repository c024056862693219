//! Metrics of this crate, with TiKV's names where the series is the same.
//!
//! No metric may carry a region label. Logs in the same process share the metrics.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    IntCounter, IntCounterVec, IntGauge, register_int_counter_vec, register_int_gauge,
};

static FETCHES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_raftstore_entry_fetches",
        "Reads of Raft entries, from memory (hit) or from the log on disk (miss)",
        &["type"]
    )
    .expect("a series is registered once")
});

/// Reads served entirely from the cache.
pub(crate) static FETCHES_HIT: LazyLock<IntCounter> =
    LazyLock::new(|| FETCHES.with_label_values(&["hit"]));
/// Reads that went to the underlying log.
pub(crate) static FETCHES_MISS: LazyLock<IntCounter> =
    LazyLock::new(|| FETCHES.with_label_values(&["miss"]));

/// The memory used by cached Raft entries.
pub(crate) static CACHED_BYTES: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_raft_entries_caches",
        "Memory used by the Raft entry cache, in bytes"
    )
    .expect("a series is registered once")
});

/// Returns all metrics of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*FETCHES, &*CACHED_BYTES]
}
