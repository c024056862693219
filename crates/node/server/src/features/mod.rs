//! What a store offers beside the key-value service, one feature to a file.
//!
//! A feature's `start` does all for it: it reads its settings and subscribes to their changes, adds
//! its gRPC services, and adds its steps to the shutdown sequence. To add a feature, write such a
//! file, and call it from [`start_all`].

pub(crate) mod access_control;
mod backup;
mod change_feed;
pub(crate) mod consistency;
mod debug;
pub(crate) mod floors;
pub(crate) mod http_api;
mod import;
mod keyspace_data;
mod log_backup;
pub(crate) mod pessimistic;
mod range_count;

use std::sync::Arc;

use engine_rocks::RocksEngine;
use external_storage::{AllowedStorage, Policy};
use resource_control::BackgroundLimits;
use storage::{CausalTs, IngestGate};
use store_tasks::{FeedReports, StoreContext};

use crate::Result;
use crate::grpc::ServiceFactory;
use crate::status::NodeState;

/// What a feature may use.
pub(crate) struct FeatureContext<'a> {
    pub(crate) store: &'a StoreContext<'a, RocksEngine>,
    /// What the status server reports.
    pub(crate) state: &'a Arc<NodeState>,
    /// The source of versions for the raw writes of API V2.
    pub(crate) causal_ts: &'a CausalTs,
    pub(crate) ingest_gate: &'a IngestGate,
    pub(crate) background_limits: &'a BackgroundLimits,
    pub(crate) feed_reports: &'a FeedReports,
}

impl FeatureContext<'_> {
    /// Returns the external storages that clients may name.
    fn storage_policy(&self) -> Policy {
        let config = &self.store.config;
        let allowed = if config.allows_any_storage() {
            AllowedStorage::Any
        } else {
            AllowedStorage::Listed(config.backup.allowed_storage.clone())
        };

        Policy {
            allowed,
            data_dir: Some(self.store.node.data_dir.path().to_owned()),
        }
    }
}

/// The gRPC services of a port, beside the key-value service.
#[derive(Default)]
pub(crate) struct Services(pub(crate) Vec<ServiceFactory>);

impl Services {
    pub(crate) fn add(&mut self, factory: impl Fn() -> grpcio::Service + Send + 'static) {
        self.0.push(Box::new(factory));
    }
}

/// Starts the features, and adds their services to those of the client port. The store accepts no
/// request yet.
pub(crate) fn start_all(context: &FeatureContext<'_>, services: &mut Services) -> Result<()> {
    let store = context.store;

    let runtime = store.node.runtime.clone();
    services.add(move || diagnostics::service(&runtime));

    access_control::start(store, services);
    debug::start(store, services);
    floors::start(context, services);
    range_count::start(store, services);

    if let Some(staged_ssts) = store.regions.meta().staged_ssts() {
        import::start(context, staged_ssts, services);
        backup::start(context, staged_ssts, services);
        keyspace_data::start(store, services);
    }

    let changes = change_feed::start(context, services)?;
    log_backup::start(context, changes, services);
    Ok(())
}
