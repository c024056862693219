//! The commands for the event loop, and their queue.
//!
//! The queue is bounded in bytes. When it is full, requests are rejected with `ServerIsBusy` and
//! messages from other stores are dropped. The senders retry both. The few commands that their
//! senders never repeat are queued beyond the limit.

use futures::FutureExt as _;
use futures::channel::oneshot;
use kv::region_error::{self, server_is_busy};
use kvproto::kvrpcpb::LeaderInfo;
use kvproto::pdpb::RegionHeartbeatRequest;
use kvproto::raft_serverpb::RaftMessage;
use raftstore::{AdminCommand, PeerStatus, ReadCommand, Rejection, SnapshotFiles, WriteCommand};
use runtime::{ByteQueue, PushError, QueueClosed};

use crate::flashback::FlashbackCommand;

/// Bytes charged for a command in addition to its keys and values.
const COMMAND_BYTES: usize = 256;

pub(crate) enum Command {
    Write(u64, WriteCommand),
    Administer(u64, Box<AdminCommand>),
    Read(u64, ReadCommand),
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
    /// Compacts all Raft logs as far as possible. The response is the number of entries left.
    CompactLogs(oneshot::Sender<u64>),
    /// The disk is almost full: releases the space that the Raft logs do not need.
    ShrinkLogs,
}

/// A query of the regions' state.
pub(crate) enum Query {
    /// Builds region heartbeats for the given regions, or for all, if this store leads them.
    RegionHeartbeats {
        of: Option<Vec<u64>>,
        responder: oneshot::Sender<Vec<RegionHeartbeatRequest>>,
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
        )
    }

    /// Fails the command with `error`, if a caller is waiting for it.
    pub(crate) fn reject(self, error: Rejection) {
        match self {
            Command::Write(_, command) => command.reply.finish(Err(error)),
            Command::Administer(_, command) => command.reply.finish(Err(error)),
            Command::Read(_, command) => (command.reply)(Err(error)),
            Command::Flashback(_, command) => command.reject(error),
            Command::TransferLeader { responder, .. } => drop(responder.send(Err(error))),
            Command::ReceiveSnapshot { responder, .. } => drop(responder.send(false)),
            // A waiting caller sees that its channel is closed.
            Command::Query(_)
            | Command::CompactLogs(_)
            | Command::ShrinkLogs
            | Command::Liveness
            | Command::Finished
            | Command::RenewLease(_)
            | Command::LocksWritten { .. }
            | Command::Receive(_)
            | Command::SnapshotSent { .. }
            | Command::Unreachable { .. } => {}
        }
    }
}

#[derive(Clone)]
pub(crate) struct CommandQueue(ByteQueue<Command>);

impl CommandQueue {
    pub(crate) fn new(max_bytes: usize) -> Self {
        CommandQueue(ByteQueue::new(max_bytes))
    }

    /// Queues a command that carries `bytes` of data. Returns `false` if it was rejected.
    pub(crate) fn submit(&self, command: Command, bytes: usize) -> bool {
        let bytes = bytes.saturating_add(COMMAND_BYTES);
        let pushed = match command.is_sent_once() {
            true => self.0.force_push(command, bytes),
            false => self.0.push(command, bytes),
        };
        match pushed {
            Ok(()) => return true,
            Err(PushError::Full(command)) => command.reject(queue_full()),
            Err(PushError::Closed(command)) => command.reject(stopped()),
        }
        false
    }

    /// Waits for commands and moves all of them to `commands`.
    pub(crate) async fn take(&self, commands: &mut Vec<Command>) -> Result<(), QueueClosed> {
        self.0.pop_all(commands).await
    }

    /// Rejects further commands. Those already queued are still executed.
    pub(crate) fn close(&self) {
        self.0.close();
    }

    /// Returns whether the queue is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Closes the queue and rejects the queued commands, because the event loop has stopped.
    pub(crate) fn abandon(&self) {
        self.close();
        let mut left = Vec::new();
        if let Some(Ok(())) = self.0.pop_all(&mut left).now_or_never() {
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
        let queue = CommandQueue::new(1024);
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
            Command::LocksWritten { region_id, peer_id },
            Command::RenewLease(region_id),
            Command::Liveness,
        ];
        for command in sent_once {
            assert!(queue.submit(command, 0));
        }
        let mut commands = Vec::new();
        queue.take(&mut commands).now_or_never().unwrap().unwrap();
        assert_eq!(commands.len(), 5);
    }
}
