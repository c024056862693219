//! Connects this store's regions to other stores and to the node.

use std::sync::Arc;

use futures::channel::mpsc::UnboundedSender;
use kvproto::raft_serverpb::RaftMessage;
use raft_transport::{
    Carrier, ConnectionSettings, Links, RaftClient, RaftReports, ServiceIdentity, SnapshotLimits,
};
use raftkv::Transport;
use raftstore::{Event, SnapshotFiles};
use store_tasks::RegionEvent;

use super::RegionParts;
use super::addresses::PdAddressResolver;

/// Sends Raft messages to other stores and region events to the node.
pub(super) struct NodeTransport {
    pub(super) client: RaftClient,
    pub(super) events: UnboundedSender<RegionEvent>,
    /// `None` disables store liveness, so leaders rely only on the Raft heartbeats of their
    /// regions.
    pub(super) liveness: Option<liveness::Settings>,
}

impl Transport for NodeTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        self.client.send_all(messages);
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        raftkv::send_snapshot(&self.client, message, files);
    }

    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        Some((self.liveness.clone()?, self.client.liveness_transport()))
    }

    fn observe(&self, event: &Event) {
        if let Some(event) = RegionEvent::of(event) {
            // The receiver is gone if the node is shutting down.
            let _ = self.events.unbounded_send(event);
        }
    }
}

/// Creates the client that sends Raft messages to other stores. It stops only after the regions
/// have closed, because an admitted write may need it.
pub(super) fn raft_client(parts: &RegionParts<'_>, reports: Arc<dyn RaftReports>) -> RaftClient {
    let node = parts.node;
    let config = parts.config;
    let server = &config.server;

    let links = Links {
        identity: ServiceIdentity {
            cluster_id: parts.identity.cluster_id,
            store_id: parts.identity.store_id,
        },
        addresses: Arc::new(PdAddressResolver(parts.pd.clone())),
        security: node.security.clone(),
        env: parts.env.clone(),
        settings: ConnectionSettings {
            // Assumes that all stores have the same configuration.
            message_bytes_max: usize::try_from(server.max_grpc_recv_msg_len.0)
                .unwrap_or(usize::MAX),
            keepalive_time: server.grpc_keepalive_time.0,
            keepalive_timeout: server.grpc_keepalive_timeout.0,
        },
        runtime: node.runtime.clone(),
        shutdown: node.tasks_stop(),
        reports,
        snapshots: snapshot_limits(parts),
    };

    if config.server.enable_links && config.raftstore.store_liveness {
        let shard_of = raftstore::shard_of;
        RaftClient::new(links, Carrier::Links { shard_of })
    } else {
        RaftClient::new(links, Carrier::Grpc)
    }
}

/// Returns the limits for outgoing snapshots, which follow online changes.
fn snapshot_limits(parts: &RegionParts<'_>) -> Arc<SnapshotLimits> {
    let server = &parts.config.server;
    let limits = Arc::new(SnapshotLimits::new(
        server.concurrent_send_snap_limit,
        server.snap_io_max_bytes_per_sec.0,
        parts.node.runtime.clone(),
    ));

    let changed = limits.clone();
    let keys = &[
        "server.concurrent-send-snap-limit",
        "server.snap-io-max-bytes-per-sec",
    ];
    parts.node.controller.subscribe(keys, move |config| {
        let server = &config.server;
        changed.set(
            server.concurrent_send_snap_limit,
            server.snap_io_max_bytes_per_sec.0,
        );
    });
    limits
}
