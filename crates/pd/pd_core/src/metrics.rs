//! Prometheus metrics of the TSO and of metadata writes.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, Opts, exponential_buckets};

/// Timestamps allocated.
pub(crate) static TSO_TIMESTAMPS: LazyLock<IntCounter> = LazyLock::new(|| {
    registered(IntCounter::new(
        "pd_tso_timestamps_total",
        "Timestamps allocated by the TSO",
    ))
});

/// Notable TSO events, by type.
pub(crate) static TSO_EVENTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    registered(IntCounterVec::new(
        Opts::new("pd_tso_events", "TSO events by type"),
        &["type"],
    ))
});

/// Seconds that a synced write of metadata takes.
pub(crate) static METADATA_WRITE_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    let opts = HistogramOpts::new(
        "pd_metadata_write_duration_seconds",
        "Duration of a synced metadata write",
    );
    registered(
        exponential_buckets(0.0001, 2.0, 16)
            .and_then(|buckets| Histogram::with_opts(opts.buckets(buckets))),
    )
});

/// Changes that share one write of metadata.
pub(crate) static METADATA_GROUP_JOBS: LazyLock<Histogram> = LazyLock::new(|| {
    let opts = HistogramOpts::new(
        "pd_metadata_group_changes",
        "Metadata changes per group commit",
    );
    registered(
        exponential_buckets(1.0, 2.0, 11)
            .and_then(|buckets| Histogram::with_opts(opts.buckets(buckets))),
    )
});

/// Returns every metric of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*TSO_TIMESTAMPS,
        &*TSO_EVENTS,
        &*METADATA_WRITE_SECONDS,
        &*METADATA_GROUP_JOBS,
    ]
}

/// Registers a metric whose definition is a constant.
#[allow(
    clippy::expect_used,
    reason = "a wrong definition shows in the first test that touches it, never by input"
)]
pub fn registered<M: prometheus::core::Collector + Clone + 'static>(
    metric: prometheus::Result<M>,
) -> M {
    let metric = metric.expect("metric definitions are valid");
    prometheus::default_registry()
        .register(Box::new(metric.clone()))
        .expect("metric names are unique");
    metric
}
