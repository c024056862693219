//! Metrics of this crate, with TiKV's names where the series is the same.

use std::sync::LazyLock;

use cluster_control::feeds::{FeedKind, FeedStatus};
use prometheus::core::Collector;
use prometheus::{IntGauge, register_int_gauge};

fn gauge(name: &str, help: &str) -> IntGauge {
    register_int_gauge!(name, help).expect("a series is registered once")
}

static SUBSCRIPTIONS: LazyLock<IntGauge> = LazyLock::new(|| {
    gauge(
        "tikv_cdc_captured_region_total",
        "Subscriptions of change feeds and watches to regions",
    )
});

static LAG: LazyLock<IntGauge> = LazyLock::new(|| {
    gauge(
        "tikv_cdc_min_resolved_ts_lag",
        "Age of the oldest resolved timestamp of any change feed or watch; 0 if there is none",
    )
});

static SLOWEST_REGION: LazyLock<IntGauge> = LazyLock::new(|| {
    gauge(
        "tikv_cdc_min_resolved_ts_region",
        "The region with that timestamp; 0 if there is none",
    )
});

static MEMORY: LazyLock<IntGauge> = LazyLock::new(|| {
    gauge(
        "tikv_cdc_sink_memory_bytes",
        "Memory of the queued changes and tracked locks of change feeds, watches and log backup",
    )
});

/// `feeds` has the slowest first.
pub(crate) fn update(feeds: &[FeedStatus], memory_bytes: usize) {
    let feeds = feeds
        .iter()
        .filter(|feed| feed.kind == FeedKind::ChangeFeed);
    let slowest = feeds.clone().next();

    let subscriptions: usize = feeds.map(|feed| feed.regions).sum();

    SUBSCRIPTIONS.set(subscriptions as i64);
    LAG.set(slowest.map_or(0, |feed| feed.lag_ms) as i64);
    SLOWEST_REGION.set(slowest.map_or(0, |feed| feed.slowest_region) as i64);
    MEMORY.set(memory_bytes as i64);
}

/// Returns all metrics of this crate.
#[must_use]
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*SUBSCRIPTIONS, &*LAG, &*SLOWEST_REGION, &*MEMORY]
}
