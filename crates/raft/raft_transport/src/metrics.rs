//! Metrics of the traffic between stores, with TiKV's series names. Stores in the same process
//! share them.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{
    IntCounter, IntCounterVec, IntGauge, register_int_counter, register_int_counter_vec,
    register_int_gauge,
};

static RAFT_RECEIVED: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_server_raft_message_recv_total",
        "Raft messages received from other stores and addressed to this store"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static RAFT_REJECTED: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_server_raft_refused_total",
        "Raft messages dropped because the inbox was full, and Raft streams rejected as malformed, above the memory quota, or addressed to another store or cluster",
        &["reason"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static RAFT_MESSAGES_LOST: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_server_report_failure_msg_total",
        "Raft messages that could not be sent to their store",
        &["type", "store_id"]
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

static SNAPSHOTS_RESUMED: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_server_snapshot_resumed_total",
        "Snapshot transfers resumed on a new connection from the offset that the receiver had reached"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static LINKS: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_server_links",
        "Open links on which other stores send Raft messages as plain frames"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

pub(crate) static LINK_FALLBACKS: LazyLock<IntGauge> = LazyLock::new(|| {
    register_int_gauge!(
        "tikv_server_link_fallbacks",
        "Streams to other servers that stay on gRPC because no link could be opened"
    )
    .unwrap_or_else(|error| panic!("a metric is registered twice: {error}"))
});

/// Makes a scrape show the gauges of links while they are zero.
pub(crate) fn register_links() {
    LazyLock::force(&LINKS);
    LazyLock::force(&LINK_FALLBACKS);
}

/// Returns all metrics of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*RAFT_RECEIVED,
        &*RAFT_REJECTED,
        &*RAFT_MESSAGES_LOST,
        &*SNAPSHOTS_RESUMED,
        &*LINKS,
        &*LINK_FALLBACKS,
    ]
}

/// Counts a received Raft message that is addressed to this store.
pub(crate) fn raft_received() {
    RAFT_RECEIVED.inc();
}

/// Counts a rejected Raft message or stream.
pub(crate) fn raft_rejected(reason: &str) {
    RAFT_REJECTED.with_label_values(&[reason]).inc();
}

/// Counts a Raft message that could not be sent to `store_id`.
pub(crate) fn raft_message_lost(kind: &str, store_id: u64) {
    RAFT_MESSAGES_LOST
        .with_label_values(&[kind, &store_id.to_string()])
        .inc();
}

/// Counts a resumed snapshot transfer.
pub(crate) fn snapshot_resumed() {
    SNAPSHOTS_RESUMED.inc();
}
