//! Imports and restores by SST ingest.

use std::sync::Arc;

use data_dir::format_mark;
use raftstore::StagedSsts;
use sst_importer::{Importer, ImporterParts, IngestGuard};

use super::{FeatureContext, Services};

pub(super) fn start(
    context: &FeatureContext<'_>,
    staged_ssts: &Arc<StagedSsts>,
    services: &mut Services,
) {
    let config = context.store.config;
    let node = context.store.node;

    // BR pauses GC on every store while it replays a log.
    let gate_of_gc = context.ingest_gate.clone();
    gate_of_gc.set_gc_paused(config.gc.is_paused());
    node.controller
        .subscribe(&["gc.ratio-threshold"], move |config| {
            gate_of_gc.set_gc_paused(config.gc.is_paused());
        });

    let causal_ts = context.causal_ts.clone();
    let ingest_gate = context.ingest_gate.clone();

    let admit_ingest = move |region_id| {
        let pass = ingest_gate.admit_ingest(region_id)?;

        // Under API V2, a raw put with a cached timestamp would stay below an ingested version.
        causal_ts.flush();
        Some(Box::new(pass) as IngestGuard)
    };

    let parts = ImporterParts {
        engine: context.store.regions.clone(),
        staged: staged_ssts.clone(),
        api_version: config.storage.format(),
        policy: context.storage_policy(),
        before_staging: format_mark::merge_hook(node.data_dir.path()),
        admit_ingest: Box::new(admit_ingest),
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
