//! What a [`Server`](crate::Server) is built from, beside its storage.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use api_version::KvFormat;
use data_files::DataFiles;
use kv::Engine;
use lock_manager::LockManager;
use node_config::{ConfigController, Error, Result, ServerConfig};
use raft_transport::{RaftInbox, SnapshotInbox};
use runtime::Runtime;
use security::Security;
use service::{AccessControl, ForwardTargets, GrpcYield, Service, SlowLog};

use super::{GrpcThreads, ServiceFactory};

/// The settings of a [`Server`](crate::Server).
pub struct ServerOptions {
    /// Limits and threads.
    pub config: ServerConfig,
    /// Memory quota for gRPC's buffers in bytes; `i64::MAX` or more means no limit.
    pub memory_quota: u64,
    /// The listen address.
    pub addr: SocketAddr,
    /// The TLS settings of the port.
    pub security: Security,
    /// Additional services to register next to the store's.
    pub more: Vec<ServiceFactory>,
    /// Logs slow requests.
    pub slow_log: SlowLog,
}

/// The [`ServerOptions`], and what a node adds to them for a store of a cluster.
pub struct ServerSetup {
    pub(crate) options: ServerOptions,
    pub(crate) cluster: Option<ClusterLinks>,
    pub(crate) peer_port: Option<PeerPortSetup>,
}

/// Sets up a server that has one port, and knows no other store.
impl From<ServerOptions> for ServerSetup {
    fn from(options: ServerOptions) -> Self {
        ServerSetup {
            options,
            cluster: None,
            peer_port: None,
        }
    }
}

/// A second port, for other stores.
///
/// gRPC spreads the calls of a port over all its threads, so only a second port keeps Raft messages
/// and liveness heartbeats from queueing behind client requests. Its threads also run the outgoing
/// streams. It serves the same RPCs as the first, because TiKV sends more than Raft messages to a
/// store's peer address.
pub(crate) struct PeerPortSetup {
    pub(crate) options: ServerOptions,
    pub(crate) threads: GrpcThreads,
}

/// What the key-value service of a node needs beside the storage.
pub(crate) struct ClusterLinks {
    pub(crate) forward_targets: Arc<dyn ForwardTargets>,
    pub(crate) access_control: AccessControl,
    pub(crate) grpc_yield: GrpcYield,
    pub(crate) raft_inbox: Arc<dyn RaftInbox>,
    pub(crate) snapshot_inbox: Arc<dyn SnapshotInbox>,
    pub(crate) data_files: DataFiles,
    /// Holds the snapshots that are being received.
    pub(crate) snapshot_dir: PathBuf,
    pub(crate) controller: Arc<ConfigController>,
}

impl ClusterLinks {
    pub(super) fn attach_to<E: Engine, L: LockManager, F: KvFormat>(
        self,
        service: Service<E, L, F>,
        runtime: &Runtime,
    ) -> Result<Service<E, L, F>> {
        let path = self.snapshot_dir;
        let service = service
            .with_raft_inbox(self.raft_inbox)
            .with_data_files(self.data_files)
            .with_snapshot_inbox(self.snapshot_inbox, path.clone(), runtime)
            .map_err(|error| Error::DataDir {
                path,
                reason: format!("cannot be emptied: {error}"),
            })?;

        let service = service
            .with_forwarding(self.forward_targets)
            .with_access_control(self.access_control)
            .with_grpc_yield(self.grpc_yield);

        service.set_snapshot_limit(self.controller.config().server.concurrent_recv_snap_limit);
        let changed = service.clone();
        let keys = &["server.concurrent-recv-snap-limit"];
        self.controller.subscribe(keys, move |config| {
            changed.set_snapshot_limit(config.server.concurrent_recv_snap_limit);
        });

        Ok(service)
    }
}
