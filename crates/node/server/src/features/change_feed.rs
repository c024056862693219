//! The changes of the store's regions, for TiCDC and watches.

use std::sync::Arc;

use api_version::ApiVersion;
use cdc::ChangeDataService;
use change_feed::{Hub, HubParts, Limits};
use data_dir::RememberedGaps;
use engine_rocks::RocksEngine;
use node_config::{CdcConfig, sys};
use security::Gate;

use super::{FeatureContext, Services};
use crate::{Error, Result};

/// The bounds of the threads for all feeds. With two, a feed that waits for the disk does not hold
/// up all others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;

/// Returns the source of the changes, for other consumers. It must run before the node accepts a
/// range deletion or an ingest.
pub(super) fn start(
    context: &FeatureContext<'_>,
    services: &mut Services,
) -> Result<Hub<RocksEngine>> {
    let store = context.store;
    let node = store.node;

    let api_version = store.config.storage.format();
    let parts = HubParts {
        engine: store.regions.clone(),
        concurrency: store.concurrency.clone(),
        api_version,
        causal_ts: (api_version == ApiVersion::V2).then(|| context.causal_ts.clone()),
        pd: store.dyn_pd(),
        gap_store: Arc::new(RememberedGaps {
            pd: store.pd.clone(),
            file: node.cluster_file.clone(),
            runtime: node.runtime.clone(),
        }),
        memory: node.memory.feeds.clone(),
        runtime: node.runtime.clone(),
    };
    let hub = Hub::new(parts, limits(&store.config.effective_cdc()));

    let changed = hub.clone();
    let quotas = node.memory.clone();
    node.controller.subscribe_prefix("cdc.", move |config| {
        quotas.reconfigure(config);
        changed.set_limits(limits(&config.effective_cdc()));
    });

    let reported = hub.clone();
    context
        .feed_reports
        .get_or_init(|| Box::new(move || reported.report()));

    let threads = (sys::cpu_count() / 4).clamp(THREADS_MIN, THREADS_MAX);
    let change_data = ChangeDataService {
        hub: hub.clone(),
        cluster_id: store.identity.cluster_id,
        pool: node.pool("cdc", threads).map_err(Error::Thread)?,
        shutdown: node.tasks_stop(),
        gate: Gate::of(&node.security),
    };
    services.add(move || change_data.service());

    Ok(hub)
}

fn limits(config: &CdcConfig) -> Limits {
    Limits {
        memory_bytes: usize::try_from(config.sink_memory_quota.0).unwrap_or(usize::MAX),
        round_interval: config.min_ts_interval.0,
    }
}
