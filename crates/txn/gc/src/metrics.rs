//! GC metrics. A label must never carry a key.

use std::sync::LazyLock;

use prometheus::{
    IntCounter, IntCounterVec, IntGauge, IntGaugeVec, register_int_counter,
    register_int_counter_vec, register_int_gauge, register_int_gauge_vec,
};
use txn_types::TimeStamp;

use crate::pass::Totals;

/// The safe point published to readers, as a timestamp like in TiKV.
pub(crate) static SAFE_POINT: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_gcworker_autogc_safe_point",
        "GC safe point as a TSO timestamp; divide by 2^18 for milliseconds since the Unix epoch"
    )
    .expect("a series is registered once")
});

/// The safe point of the last completed full pass.
pub(crate) static COLLECTED: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_gc_collected_safe_point",
        "Safe point of the last completed full GC pass, in milliseconds since the Unix epoch"
    )
    .expect("a series is registered once")
});

/// The oldest obsolete version that the last pass had to keep.
pub(crate) static OLDEST_GARBAGE: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_gc_oldest_garbage_timestamp",
        "Time at which the oldest version that only historical reads need was replaced, in milliseconds since the Unix \
         epoch; 0 if there is none",
        &["region"]
    )
    .expect("a series is registered once")
});

/// Versions by GC result.
pub(crate) static VERSIONS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_gc_versions_total",
        "Versions that GC passes scanned, removed, or could not parse",
        &["type"]
    )
    .expect("a series is registered once")
});

/// Failed GC passes.
pub(crate) static FAILURES: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_gc_failures_total",
        "GC passes that failed with an engine error"
    )
    .expect("a series is registered once")
});

/// Records the work of one step.
pub(crate) fn step(before: &Totals, after: &Totals) {
    let counts = [
        ("met", after.versions - before.versions),
        ("removed", after.removed - before.removed),
        ("unreadable", after.unreadable - before.unreadable),
    ];
    for (kind, count) in counts {
        VERSIONS.with_label_values(&[kind]).inc_by(count);
    }
}

/// Records the timestamp at which the next version in `region` becomes garbage.
pub(crate) fn oldest_garbage(region: u64, next_due: TimeStamp) {
    let millis = if next_due.is_max() {
        0
    } else {
        next_due.physical()
    };
    OLDEST_GARBAGE
        .with_label_values(&[&region.to_string()])
        .set(i64::try_from(millis).unwrap_or(i64::MAX));
}

/// Returns every metric of this crate.
pub fn all() -> Vec<&'static dyn prometheus::core::Collector> {
    vec![
        &*SAFE_POINT,
        &*COLLECTED,
        &*OLDEST_GARBAGE,
        &*VERSIONS,
        &*FAILURES,
    ]
}
