//! Connects this store's regions to other stores and to the node.

use std::sync::Arc;

use futures::channel::mpsc::UnboundedSender;
use kvproto::raft_serverpb::RaftMessage;
use raft_transport::{RaftClient, send_all};
use raftkv::Transport;
use raftstore::{Event, SnapshotFiles};
use store_tasks::RegionEvent;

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
        send_all(&self.client, messages);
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
