//! Prometheus metrics of GC runs.

use std::sync::LazyLock;

use pd_core::metrics::registered;
use prometheus::core::Collector;
use prometheus::{IntCounterVec, Opts};

/// Runs of garbage collection by outcome.
pub(crate) static GC_RUNS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    registered(IntCounterVec::new(
        Opts::new("pd_gc_runs_total", "GC runs by outcome"),
        &["result"],
    ))
});

/// Locks of finished transactions that GC runs resolved.
pub(crate) static GC_RESOLVED_LOCKS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    registered(IntCounterVec::new(
        Opts::new(
            "pd_gc_resolved_locks_total",
            "Locks resolved by GC, by outcome",
        ),
        &["type"],
    ))
});

/// Returns every metric of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*GC_RUNS, &*GC_RESOLVED_LOCKS]
}
