//! The network transport to other members.

use kvproto::raft_serverpb::RaftMessage;
use raft_transport::RaftClient;
use raft_transport::internal::send_all;
use raftkv::Transport;
use raftstore::{Event, SnapshotFiles};

pub(crate) struct NetworkTransport(pub(crate) RaftClient);

impl Transport for NetworkTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        send_all(&self.0, messages);
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        raftkv::send_snapshot(&self.0, message, files);
    }

    fn observe(&self, _event: &Event) {}
}
