//! Imports and restores by SST ingest.

use std::sync::Arc;

use data_dir::format_mark;
use raftstore::StagedSsts;
use sst_importer::{Importer, ImporterParts};

use super::{FeatureContext, Services};

pub(super) fn start(
    context: &FeatureContext<'_>,
    staged_ssts: &Arc<StagedSsts>,
    services: &mut Services,
) {
    let config = context.store.config;
    let node = context.store.node;

    // Under API V2, a raw put with a cached timestamp would stay below an ingested version.
    let causal_ts = context.causal_ts.clone();

    let parts = ImporterParts {
        engine: context.store.regions.clone(),
        staged: staged_ssts.clone(),
        api_version: config.storage.format(),
        policy: context.storage_policy(),
        before_staging: format_mark::merge_hook(node.data_dir.path()),
        before_ingest: Box::new(move || causal_ts.flush()),
        threads: config.import.num_threads,
        background_limits: context.background_limits.clone(),
        shutdown: node.tasks_stop(),
        runtime: node.runtime.clone(),
    };
    let importer = Importer::new(parts);

    let push = importer.clone();
    services.add(move || importer.service());
    services.add(move || push.push_service());
}
