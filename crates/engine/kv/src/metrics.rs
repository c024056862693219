//! The metrics of this crate, with TiKV's names where the series is the same. A label must never
//! carry a key or another value that a client chooses.

use std::sync::LazyLock;

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, register_int_counter_vec};

static WAL_SYNCS_BY_DB: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_engine_wal_file_synced",
        "Number of WAL syncs for client writes.",
        &["db"]
    )
    .expect("a series is registered once")
});

/// WAL syncs of the writer. Together with the number of requests it gives the group size.
pub(crate) static WAL_SYNCS: LazyLock<IntCounter> =
    LazyLock::new(|| WAL_SYNCS_BY_DB.with_label_values(&["kv"]));

/// Syncs of the Raft log, which carries the writes of replicated regions.
pub static RAFT_LOG_SYNCS: LazyLock<IntCounter> =
    LazyLock::new(|| WAL_SYNCS_BY_DB.with_label_values(&["raft"]));

/// Returns every metric of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![&*WAL_SYNCS_BY_DB]
}
