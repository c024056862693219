//! The store's part of a log backup: it follows the task in PD, unless that is disabled.

use change_feed::Hub;
use engine_rocks::RocksEngine;
use log_backup::{LogBackup, LogBackupParts, Settings};
use node_config::LogBackupConfig;
use security::Gate;

use super::access_control::own_client_config;
use super::{FeatureContext, Services};

pub(super) fn start(
    context: &FeatureContext<'_>,
    changes: Hub<RocksEngine>,
    services: &mut Services,
) {
    let store = context.store;
    let node = store.node;
    if !store.config.log_backup.enable {
        return;
    }

    let pd = store.pd.clone();
    let tls = store.config.security.tls.clone();
    let parts = LogBackupParts {
        client_config: Box::new(move || own_client_config(&pd, &tls)),
        hub: changes,
        pd: store.pd.clone(),
        policy: context.storage_policy(),
        needs_key: store.config.security.encryption.backups_need_key(),
        memory: node.memory.log_backup.clone(),
        shutdown: node.tasks_stop(),
        gate: Gate::of(&node.security),
    };
    let log_backup = LogBackup::start(parts, settings(&store.config.log_backup));

    let changed = log_backup.clone();
    node.controller
        .subscribe_prefix("log-backup.", move |config| {
            changed.set_settings(settings(&config.log_backup));
        });

    services.add(move || log_backup.service());
}

fn settings(config: &LogBackupConfig) -> Settings {
    Settings {
        digest_interval: config.digest_interval.0,
        flush_interval: config.max_flush_interval.0,
        buffer_bytes: usize::try_from(config.file_size_limit.0).unwrap_or(usize::MAX),
    }
}
