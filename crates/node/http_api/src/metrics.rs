//! Metrics of this crate.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    HistogramVec, IntCounterVec, IntGauge, exponential_buckets, register_histogram_vec,
    register_int_counter_vec, register_int_gauge,
};

pub(crate) static REQUEST_SECONDS: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "tikv_api_request_duration_seconds",
        "Time until the HTTP API has begun a response",
        &["operation"],
        exponential_buckets(0.000_1, 2.0, 18).expect("the buckets ascend")
    )
    .expect("a series is registered once")
});

pub(crate) static ERRORS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_api_errors_total",
        "Errors that the HTTP API has sent",
        &["code"]
    )
    .expect("a series is registered once")
});

pub(crate) static WATCHES: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!("tikv_api_watches", "Open watches of the HTTP API")
        .expect("a series is registered once")
});

/// Returns all metrics of this crate.
#[must_use]
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*REQUEST_SECONDS, &*ERRORS, &*WATCHES]
}
