//! What a node passes to the constructor of its region engine.
//!
//! A node creates its engine during startup from an [`EngineContext`], with these guarantees:
//!
//! 1. The store identity is persisted, and readers know `max_ts` and the safe point.
//! 2. Other stores can reach this store only after the engine is created, and regions that need
//!    them cannot serve before that. So neither creating the engine nor the rest of startup may
//!    wait for such a region.
//! 3. Shutdown rejects new client requests, drains those in flight, closes the engine, and only
//!    then stops the Raft transport, which an admitted write may need.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use concurrency_manager::ConcurrencyManager;
use data_dir::{Identity, format_mark, local_region};
use data_files::DataFiles;
use engine_traits::KvEngine;
use futures::channel::mpsc::UnboundedSender;
use grpcio::Environment;
use kv::{LocalEngine, OnFatal};
use node_config::{Config, Error, Result};
use pd_client::PdClient;
use raft_transport::{
    ConnectionSettings, Links, RaftClient, RaftReports, ServiceIdentity, SnapshotLimits,
    client_with_links,
};
use runtime::{Runtime, Shutdown};
use security::Security;
use store_tasks::RegionEvent;

use super::addresses::PdAddressResolver;

/// The resources that a node passes to the constructor of its
/// [`NodeEngine`](store_tasks::NodeEngine).
#[non_exhaustive]
pub struct EngineContext<E> {
    /// The key-value engine that holds the data of all regions.
    pub engine: E,
    /// The store identity and the store's first region.
    pub identity: Identity,
    /// The configuration at startup.
    pub config: Config,
    /// Tracks `max_ts` and the in-memory locks of writes in flight.
    pub concurrency: ConcurrencyManager,
    /// The PD client.
    pub pd: Arc<dyn PdClient>,
    /// Clock, timers and tasks.
    pub runtime: Runtime,
    /// Called after an unrecoverable disk error.
    pub on_fatal: OnFatal,
    /// The sink for region events. An engine whose regions never change sends none.
    pub events: UnboundedSender<RegionEvent>,
    /// The node's data directory.
    pub(crate) data_dir: PathBuf,
    pub(crate) data_files: DataFiles,
    pub(crate) security: Security,
    pub(crate) env: Weak<Environment>,
    /// Stops the Raft transport.
    pub(crate) transport: Shutdown,
    pub(crate) snapshots: Arc<SnapshotLimits>,
    /// The value of `server.enable-links`.
    pub(crate) uses_links: bool,
    /// The value of `raftstore.max-inline-round-time`.
    pub(crate) inline_round_max: Duration,
}

impl<E> EngineContext<E> {
    /// Returns the directory for the store's Raft logs, and upgrades the data directory to the
    /// format that only servers with replication can open.
    pub fn claim_raft_dir(&self) -> Result<PathBuf> {
        let path = &self.data_dir;
        format_mark::raise(path).map_err(|reason| Error::DataDir {
            path: path.clone(),
            reason,
        })?;
        Ok(path.join(format_mark::RAFT))
    }

    /// Returns the directory in which the engine keeps snapshot files in transit between stores.
    pub fn snapshot_transfer_dir(&self) -> PathBuf {
        self.data_dir.join("moving")
    }

    /// Creates a client that sends Raft messages to other stores until the node has closed its
    /// engine. `reports` is notified of messages that could not be sent.
    pub fn raft_client(&self, reports: Arc<dyn RaftReports>) -> RaftClient {
        let set = &self.config.server;
        let links = Links {
            identity: ServiceIdentity {
                cluster_id: self.identity.cluster_id,
                store_id: self.identity.store_id,
            },
            addresses: Arc::new(PdAddressResolver(self.pd.clone())),
            security: self.security.clone(),
            env: self.env.clone(),
            settings: ConnectionSettings {
                // Assumes that all stores have the same configuration.
                message_bytes_max: usize::try_from(set.max_grpc_recv_msg_len.0)
                    .unwrap_or(usize::MAX),
                keepalive_time: set.grpc_keepalive_time.0,
                keepalive_timeout: set.grpc_keepalive_timeout.0,
            },
            runtime: self.runtime.clone(),
            shutdown: self.transport.clone(),
            reports,
            snapshots: self.snapshots.clone(),
        };

        match self.uses_links {
            true => client_with_links(links, raftstore::shard_of),
            false => RaftClient::new(links),
        }
    }
}

/// Creates the unreplicated engine, which requires the store to have a region.
pub(crate) fn local<E: KvEngine>(context: EngineContext<E>) -> Result<LocalEngine<E>> {
    format_mark::check_without_raft(&context.data_dir).map_err(|reason| Error::DataDir {
        path: context.data_dir.clone(),
        reason,
    })?;
    let region = local_region(&context.identity)?;
    let settings = context.config.local_engine();
    Ok(LocalEngine::new(
        context.engine,
        region,
        &context.runtime,
        settings,
        context.on_fatal,
    ))
}
