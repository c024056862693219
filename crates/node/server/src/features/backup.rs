//! Backups of the store's regions.

use std::sync::Arc;

use backup::{BackupParts, BackupService};
use futures::FutureExt as _;
use raftstore::StagedSsts;
use security::Gate;

use super::{FeatureContext, Services};

pub(super) fn start(
    context: &FeatureContext<'_>,
    staged_ssts: &Arc<StagedSsts>,
    services: &mut Services,
) {
    let store = context.store;
    let config = store.config;

    // A raw write in flight may lie below the backup's timestamp, where no watch looks for it.
    let causal_ts = context.causal_ts.clone();
    let settle_raw_writes = move || {
        let causal_ts = causal_ts.clone();
        async move { causal_ts.settle().await }.boxed()
    };

    let parts = BackupParts {
        engine: store.regions.clone(),
        concurrency: store.concurrency.clone(),
        pd: store.pd.clone(),
        temp: staged_ssts.clone(),
        api_version: config.storage.format(),
        policy: context.storage_policy(),
        needs_key: config.security.encryption.backups_need_key(),
        threads: config.backup.num_threads,
        part_bytes: config.backup.sst_max_size.0,
        gate: Gate::of(&store.node.security),
        background_limits: context.background_limits.clone(),
        before_raw_scan: Box::new(settle_raw_writes),
        shutdown: store.node.tasks_stop(),
        runtime: store.node.runtime.clone(),
    };
    let backup = BackupService::new(parts);

    let resized = backup.clone();
    let controller = &store.node.controller;
    controller.subscribe_prefix("backup.", move |config| {
        resized.set_threads(config.backup.num_threads);
    });

    let pull = backup.clone();
    services.add(move || backup.service());
    services.add(move || pull.pull_service());
}
