//! The metrics of a node, and the documents that are generated from them.

pub mod alerts;
pub mod grafana;
pub mod reference;

use prometheus::core::Collector;

/// Returns every metric that a node can expose, including those of its dependencies.
///
/// # Examples
///
/// ```
/// let collectors = server::metrics::all();
/// let mut metrics = collectors.iter().flat_map(|collector| collector.desc());
///
/// assert!(metrics.any(|metric| metric.fq_name == "tikv_store_size_bytes"));
/// ```
pub fn all() -> Vec<&'static dyn Collector> {
    [
        store_tasks::metrics::all(),
        kv::metrics::all(),
        raft_log_engine::metrics::all(),
        raft_transport::metrics::all(),
        raftkv::metrics::all(),
        change_feed::metrics(),
        log_backup::metrics(),
        http_api::metrics(),
        storage::metrics::all(),
        gc::metrics::all(),
        service::metrics::all(),
        pd::metrics::all(),
    ]
    .concat()
}
