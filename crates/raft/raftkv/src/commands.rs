//! The commands for the event loops, and their queues, one per shard.
//!
//! A queue is bounded in bytes. When it is full, requests are rejected with `ServerIsBusy` and
//! messages from other stores are dropped. The senders retry both. The few commands that their
//! senders never repeat are queued beyond the limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::channel::oneshot;
use kv::region_error::{self, server_is_busy};
use kvproto::kvrpcpb::LeaderInfo;
use kvproto::pdpb::RegionHeartbeatRequest;
use kvproto::raft_serverpb::RaftMessage;
use raftstore::{
    AdminCommand, ConsistencyReply, FollowerRead, IngestCommand, LeaderProgress, PeerStatus,
    ReadCommand, RecoveryStep, Rejection, ReplicaReport, SnapshotFiles, WriteCommand,
};
use runtime::{ByteQueue, Instant, PushError, QueueClosed};

use crate::flashback::FlashbackCommand;

/// Bytes charged for a command in addition to its keys and values.
const COMMAND_BYTES: usize = 256;

pub(crate) enum Command {
    Write(u64, WriteCommand),
    Administer(u64, Box<AdminCommand>),
    Ingest(u64, Box<IngestCommand>),
    Read(u64, ReadCommand),
    FollowerRead(u64, Box<FollowerRead>),
    /// The leader of `term` has applied the entry at `index`.
    Committed {
        region_id: u64,
        index: u64,
        term: u64,
    },
    Flashback(u64, FlashbackCommand),
    /// A reader found that the lease expires soon.
    RenewLease(u64),
    TransferLeader {
        region_id: u64,
        peer_id: u64,
        responder: oneshot::Sender<Result<(), Rejection>>,
    },
    /// The in-memory locks have been written, so the leader transfer can proceed.
    LocksWritten {
        region_id: u64,
        peer_id: u64,
        /// When the lock table was closed.
        closed_at: Instant,
    },
    Receive(RaftMessage),
    ReceiveSnapshot {
        message: RaftMessage,
        files: SnapshotFiles,
        /// Receives whether the region accepted the snapshot.
        responder: oneshot::Sender<bool>,
    },
    SnapshotSent {
        region_id: u64,
        peer_id: u64,
        arrived: bool,
    },
    Unreachable {
        region_id: u64,
        peer_id: u64,
    },
    /// A read-only query.
    Query(Query),
    /// Liveness support for another store was withdrawn or has resumed.
    Liveness,
    /// A worker has finished a task: see [`Results`](crate::results::Results).
    Finished,
    CheckConsistency {
        region_id: u64,
        context: Vec<u8>,
        reply: ConsistencyReply,
    },
    /// Compacts all Raft logs as far as possible and frees their space, then drops the sender.
    ShrinkLogs(oneshot::Sender<()>),
    /// Executes the steps of an unsafe recovery, then reports the shard's replicas.
    Recover {
        steps: Vec<RecoveryStep>,
        responder: oneshot::Sender<(Vec<ReplicaReport>, bool)>,
    },
}

/// A query of the regions' state.
pub(crate) enum Query {
    /// Builds region heartbeats for those of the given regions that this store leads.
    RegionHeartbeats {
        of: Vec<u64>,
        responder: oneshot::Sender<Vec<RegionHeartbeatRequest>>,
    },
    /// Returns the progress of the replicas, for those of the given regions that this store leads.
    Progress {
        of: Vec<u64>,
        responder: oneshot::Sender<Vec<LeaderProgress>>,
    },
    /// Returns the Raft status of a region, for diagnostics.
    Status {
        region_id: u64,
        responder: oneshot::Sender<Option<PeerStatus>>,
    },
    /// Returns the regions for which this store agrees with another store's `LeaderInfo`.
    CheckLeaders {
        leaders: Vec<LeaderInfo>,
        responder: oneshot::Sender<Vec<u64>>,
    },
}

impl Command {
    /// Returns whether a region would be stuck if this command were dropped. At most a few of these
    /// exist per region at any time, and they carry no data.
    fn is_sent_once(&self) -> bool {
        matches!(
            self,
            Command::SnapshotSent { .. }
                | Command::LocksWritten { .. }
                | Command::RenewLease(_)
                | Command::Liveness
                | Command::Finished
        )
    }

    /// Returns the region whose shard executes the command, if it is for one region.
    fn region_id(&self) -> Option<u64> {
        match self {
            Command::Write(region_id, _)
            | Command::Administer(region_id, _)
            | Command::Ingest(region_id, _)
            | Command::Read(region_id, _)
            | Command::FollowerRead(region_id, _)
            | Command::Committed { region_id, .. }
            | Command::Flashback(region_id, _)
            | Command::RenewLease(region_id)
            | Command::TransferLeader { region_id, .. }
            | Command::LocksWritten { region_id, .. }
            | Command::SnapshotSent { region_id, .. }
            | Command::Unreachable { region_id, .. }
            | Command::CheckConsistency { region_id, .. }
            | Command::Query(Query::Status { region_id, .. }) => Some(*region_id),
            Command::Receive(message) | Command::ReceiveSnapshot { message, .. } => {
                Some(message.get_region_id())
            }
            Command::Query(_)
            | Command::Liveness
            | Command::Finished
            | Command::ShrinkLogs(_)
            | Command::Recover { .. } => None,
        }
    }

    /// Fails the command with `error`, if a caller is waiting for it.
    pub(crate) fn reject(self, error: Rejection) {
        match self {
            Command::Write(_, command) => command.reply.finish(Err(error)),
            Command::Administer(_, command) => command.reply.finish(Err(error)),
            Command::Ingest(_, command) => command.reply.finish(Err(error)),
            Command::Read(_, command) => (command.reply)(Err(error)),
            Command::FollowerRead(_, command) => (command.read.reply)(Err(error)),
            Command::Flashback(_, command) => command.reject(error),
            Command::TransferLeader { responder, .. } => drop(responder.send(Err(error))),
            Command::ReceiveSnapshot { responder, .. } => drop(responder.send(false)),
            Command::CheckConsistency { reply, .. } => reply(Err(error)),
            // A waiting caller sees that its channel is closed.
            Command::Query(_)
            | Command::ShrinkLogs(_)
            | Command::Recover { .. }
            | Command::Liveness
            | Command::Finished
            | Command::RenewLease(_)
            | Command::Committed { .. }
            | Command::LocksWritten { .. }
            | Command::Receive(_)
            | Command::SnapshotSent { .. }
            | Command::Unreachable { .. } => {}
        }
    }
}

#[derive(Clone)]
pub(crate) struct CommandQueue(Arc<[ByteQueue<Command>]>);

impl CommandQueue {
    /// Creates the queues of `shards` shards, which together take `max_bytes`.
    pub(crate) fn new(max_bytes: usize, shards: usize) -> Self {
        CommandQueue(
            (0..shards)
                .map(|_| ByteQueue::new(max_bytes / shards))
                .collect(),
        )
    }

    pub(crate) fn shards(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn shard_of(&self, region_id: u64) -> usize {
        raftstore::shard_of(region_id, self.shards())
    }

    /// Groups `items` by the shard of their region, and leaves out the shards without any.
    pub(crate) fn by_shard<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        region_id: impl Fn(&T) -> u64,
    ) -> BTreeMap<usize, Vec<T>> {
        let mut groups = BTreeMap::<usize, Vec<T>>::new();
        for item in items {
            let shard = self.shard_of(region_id(&item));
            groups.entry(shard).or_default().push(item);
        }
        groups
    }

    /// Queues a command for one region that carries `bytes` of data. Returns `false` if it was
    /// rejected.
    pub(crate) fn submit(&self, command: Command, bytes: usize) -> bool {
        let region_id = command.region_id().expect("the command is for one region");
        self.submit_to(self.shard_of(region_id), command, bytes)
    }

    /// Queues a command for every shard.
    pub(crate) fn broadcast(&self, mut command: impl FnMut() -> Command) {
        for shard in 0..self.shards() {
            self.submit_to(shard, command(), 0);
        }
    }

    pub(crate) fn submit_to(&self, shard: usize, command: Command, bytes: usize) -> bool {
        let bytes = bytes.saturating_add(COMMAND_BYTES);
        let pushed = match command.is_sent_once() {
            true => self.0[shard].force_push(command, bytes),
            false => self.0[shard].push(command, bytes),
        };
        match pushed {
            Ok(()) => return true,
            Err(PushError::Full(command)) => command.reject(queue_full()),
            Err(PushError::Closed(command)) => command.reject(stopped()),
        }
        false
    }

    /// Waits for commands and moves all of them to `commands`.
    pub(crate) async fn take(
        &self,
        shard: usize,
        commands: &mut Vec<Command>,
    ) -> Result<(), QueueClosed> {
        self.0[shard].pop_all(commands).await
    }

    /// Rejects further commands. Those already queued are still executed.
    pub(crate) fn close(&self) {
        self.0.iter().for_each(ByteQueue::close);
    }

    /// Returns whether the queue is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.0[0].is_closed()
    }

    /// Closes all queues and rejects the commands of a shard whose event loop has stopped.
    pub(crate) fn abandon(&self, shard: usize) {
        self.close();
        let mut left = Vec::new();
        if let Some(Ok(())) = self.take(shard, &mut left).now_or_never() {
            left.into_iter()
                .for_each(|command| command.reject(stopped()));
        }
    }
}

/// Returns the error for a full queue or an exhausted write quota.
pub(crate) fn queue_full() -> Rejection {
    server_is_busy("too many writes wait").into()
}

/// Returns the error for a store that is stopping. Nothing was written.
pub(crate) fn stopped() -> Rejection {
    let mut error = region_error::server_is_busy("the store is stopping");
    error.set_message("the store is stopping".to_owned());
    error.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_only_what_its_sender_repeats() {
        let queue = CommandQueue::new(1024, 1);
        let (region_id, peer_id) = (1, 11);
        assert!(queue.submit(Command::Receive(RaftMessage::default()), 1024));
        assert!(!queue.submit(Command::Receive(RaftMessage::default()), 0));
        assert!(!queue.submit(Command::Unreachable { region_id, peer_id }, 0));
        let sent_once = [
            Command::SnapshotSent {
                region_id,
                peer_id,
                arrived: false,
            },
            Command::LocksWritten {
                region_id,
                peer_id,
                closed_at: runtime::VirtualClock::new().now(),
            },
            Command::RenewLease(region_id),
            Command::Liveness,
        ];
        for command in sent_once {
            assert!(queue.submit_to(0, command, 0));
        }
        let mut commands = Vec::new();
        queue
            .take(0, &mut commands)
            .now_or_never()
            .unwrap()
            .unwrap();
        assert_eq!(commands.len(), 5);
    }
}
