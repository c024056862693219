//! Metrics of this crate.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, exponential_buckets,
    register_histogram, register_histogram_vec, register_int_counter, register_int_counter_vec,
    register_int_gauge,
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

pub(crate) static REPEATED_REQUESTS: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_api_repeated_requests_total",
        "Requests that got the recorded outcome of their idempotency key"
    )
    .expect("a series is registered once")
});

pub(crate) static EXPIRY_DELAY_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_api_expiry_delay_seconds",
        "Time from the end of a key's TTL to its deletion by this server",
        exponential_buckets(0.125, 2.0, 12).expect("the buckets ascend")
    )
    .expect("a series is registered once")
});

pub(crate) static EXPIRY_FAILURES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_api_expiry_failures_total",
        "Steps of the expiry of keys that have failed and will be repeated",
        &["code"]
    )
    .expect("a series is registered once")
});

/// Returns all metrics of this crate.
#[must_use]
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*REQUEST_SECONDS,
        &*ERRORS,
        &*WATCHES,
        &*REPEATED_REQUESTS,
        &*EXPIRY_DELAY_SECONDS,
        &*EXPIRY_FAILURES,
    ]
}
