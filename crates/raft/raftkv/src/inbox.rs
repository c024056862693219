//! The store's inbox: messages from other stores, and delivery reports for its own messages.

use futures::channel::oneshot;
use futures::{Future, FutureExt as _};
use kvproto::raft_serverpb::RaftMessage;
use raftstore::SnapshotFiles;

use crate::commands::{Command, CommandQueue};

/// Receives messages from other stores, and delivery reports for messages sent to them.
///
/// It is created before the regions run, so that the transport can be built with it. Clones share
/// the same queue, and none of them keeps the regions from being closed.
#[derive(Clone)]
pub struct Inbox(CommandQueue);

impl Inbox {
    /// Creates an empty inbox. `max_bytes` limits the total size of all messages and requests
    /// queued for the store's regions. Each of the `shards` Raft threads gets an equal part.
    ///
    /// # Panics
    ///
    /// Panics if `shards` is 0.
    #[must_use]
    pub fn new(max_bytes: usize, shards: usize) -> Self {
        assert!(shards > 0, "a store has at least one Raft thread");
        Inbox(CommandQueue::new(max_bytes, shards))
    }

    pub(crate) fn over(commands: &CommandQueue) -> Self {
        Inbox(commands.clone())
    }

    pub(crate) fn commands(&self) -> &CommandQueue {
        &self.0
    }

    /// Queues a message from another store. Returns `false` and drops the message if the queue is
    /// full or closed.
    pub fn receive(&self, message: RaftMessage) -> bool {
        let entries = message.get_message().entries.iter();
        let bytes = entries.map(|entry| entry.data.len()).sum();
        self.0.submit(Command::Receive(message), bytes)
    }

    /// Queues a snapshot from another store. The future returns whether the region accepted it.
    pub fn receive_snapshot(
        &self,
        message: RaftMessage,
        files: SnapshotFiles,
    ) -> impl Future<Output = bool> + Send + 'static + use<> {
        let (responder, response) = oneshot::channel();
        let command = Command::ReceiveSnapshot {
            message,
            files,
            responder,
        };
        self.0.submit(command, 0);
        response.map(|result| result.unwrap_or(false))
    }

    /// Reports whether a snapshot sent to a peer has arrived. Replication to that peer is paused
    /// until this is called.
    pub fn snapshot_sent(&self, region_id: u64, peer_id: u64, arrived: bool) {
        let command = Command::SnapshotSent {
            region_id,
            peer_id,
            arrived,
        };
        self.0.submit(command, 0);
    }

    /// Reports that a peer's store is unreachable.
    pub fn unreachable(&self, region_id: u64, peer_id: u64) {
        let command = Command::Unreachable { region_id, peer_id };
        self.0.submit(command, 0);
    }
}
