//! The network transport to other members.

use kvproto::raft_serverpb::RaftMessage;
use raft_transport::RaftClient;
use raftkv::Transport;
use raftstore::{Event, SnapshotFiles};

pub(crate) struct NetworkTransport(pub(crate) RaftClient);

impl Transport for NetworkTransport {
    fn send(&self, messages: Vec<RaftMessage>) {
        for message in messages {
            self.0.send(message);
        }
    }

    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles) {
        raftkv::send_snapshot(&self.0, message, files);
    }

    fn observe(&self, _event: &Event) {}
}
