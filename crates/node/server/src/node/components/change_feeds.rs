//! Starts what consumes the changes of a node's regions.

use std::sync::Arc;

use api_version::ApiVersion;
use cdc::internal::ChangeDataService;
use change_feed::internal::{Hub, HubParts};
use engine_traits::KvEngine;
use log_backup::internal::{LogBackup, LogBackupParts};
use pd_client::{PdClient as _, RpcClient};
use security::internal::Gate;
use storage::CausalTs;

use super::Components;
use crate::access_control::own_client_config;
use crate::builder::ServiceFactory;
use crate::config::Config;
use crate::history::RememberedGaps;
use crate::node_engine::NodeEngine;
use crate::storage_builder::StorageBuilder;
use crate::{Result, sys};

/// The bounds of the threads for all feeds. With two, a feed that waits for the disk does not hold
/// up all others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;

impl Components {
    /// Returns the services of change feeds and log backup, if the regions are replicated. It
    /// must run before the node accepts a range deletion or an ingest.
    pub(super) fn change_feed_services<N: NodeEngine>(
        &mut self,
        config: &Config,
        storage_builder: &StorageBuilder<N>,
        causal_ts: &CausalTs,
    ) -> Result<Vec<ServiceFactory>> {
        let engine = storage_builder.regions.raft_engine();
        let Some((engine, pd)) = engine.zip(self.pd_client.clone()) else {
            return Ok(Vec::new());
        };

        let api_version = config.storage.format();
        let parts = HubParts {
            engine: engine.clone(),
            concurrency: storage_builder.concurrency.clone(),
            api_version,
            causal_ts: (api_version == ApiVersion::V2).then(|| causal_ts.clone()),
            pd: storage_builder.pd.clone(),
            gap_store: Arc::new(RememberedGaps {
                pd: pd.clone(),
                file: self.state.cluster_file.clone(),
                runtime: self.runtime.clone(),
            }),
            runtime: self.runtime.clone(),
        };
        let controller = self.state.config();
        let hub = Hub::new(parts, controller.config().extra.cdc.limits());

        let changed = hub.clone();
        let keys = &["cdc.min-ts-interval", "cdc.sink-memory-quota"];
        controller.subscribe(keys, move |config| {
            changed.set_limits(config.extra.cdc.limits())
        });

        // From now on only the heartbeats keep the hub for its reports, and they end in time.
        let reported = hub.clone();
        let feed_reports = std::mem::take(&mut self.feed_reports);
        feed_reports.get_or_init(|| Box::new(move || reported.report()));

        let mut services = Vec::from_iter(self.log_backup_service(config, &hub, &pd));
        let threads = (sys::cpu_count() / 4).clamp(THREADS_MIN, THREADS_MAX);
        let change_data = ChangeDataService {
            hub,
            cluster_id: pd.cluster_id(),
            pool: self.pool("cdc", threads)?,
            shutdown: self.heartbeat_shutdown(),
            gate: Gate::of(&self.security),
        };
        services.push(Box::new(move || change_data.service()));
        Ok(services)
    }

    /// Starts to follow the task of a log backup, unless that is disabled.
    fn log_backup_service<E: KvEngine>(
        &mut self,
        config: &Config,
        hub: &Hub<E>,
        pd: &RpcClient,
    ) -> Option<ServiceFactory> {
        let settings = self.state.config().config().extra.log_backup;
        if !settings.enable {
            return None;
        }

        let members = pd.clone();
        let tls = config.security.tls.clone();
        let parts = LogBackupParts {
            client_config: Box::new(move || own_client_config(&members, &tls)),
            hub: hub.clone(),
            pd: pd.clone(),
            policy: self.storage_policy(config),
            shutdown: self.heartbeat_shutdown(),
            gate: Gate::of(&self.security),
        };
        let log_backup = LogBackup::start(parts, settings.settings());

        let changed = log_backup.clone();
        let keys = &[
            "log-backup.digest-interval",
            "log-backup.file-size-limit",
            "log-backup.max-flush-interval",
        ];
        self.state.config().subscribe(keys, move |config| {
            changed.set_settings(config.extra.log_backup.settings());
        });
        Some(Box::new(move || log_backup.service()))
    }
}
