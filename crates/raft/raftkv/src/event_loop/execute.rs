//! Executes the commands of an event loop on its regions.

use engine_traits::KvEngine;
use kv::region_check::missing_region;
use kv::region_error;
use kvproto::kvrpcpb::LeaderInfo;
use kvproto::raft_cmdpb::AdminCmdType;
use kvproto::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use raftstore::{AdminCommand, Peer, RequestContext};
use runtime::Instant;

use super::EventLoop;
use crate::commands::{Command, Query};
use crate::flashback::{self, FlashbackCommand};
use crate::{disk_state, drain, merge, metrics, resolved_ts};

impl<E: KvEngine, L: RaftLog> EventLoop<E, L> {
    pub(super) fn execute(&mut self, command: Command, now: Instant) -> raftstore::Result<()> {
        match command {
            Command::Write(region_id, command) => {
                metrics::WRITES.inc();
                self.store.write(region_id, command, now);
            }
            Command::Administer(region_id, command) => self.administer(region_id, *command, now)?,
            Command::Ingest(region_id, command) => self.store.ingest(region_id, *command, now),
            Command::Read(region_id, command) => {
                metrics::READS.inc();
                self.store.read(region_id, command, now);
            }
            Command::FollowerRead(region_id, command) => {
                metrics::READS.inc();
                self.store.follower_read(region_id, *command, now);
            }
            Command::Committed {
                region_id,
                index,
                term,
            } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.learn_commit(index, term);
                }
            }
            Command::Flashback(region_id, command) => self.flashback(region_id, command, now),
            Command::RenewLease(region_id) => {
                let ahead = now + self.shared.config.tick_interval * 2;
                if let Some(peer) = self.store.wake(region_id) {
                    peer.renew_lease(ahead);
                }
                if let Some(view) = self.shared.regions.get(region_id) {
                    view.renewed();
                }
            }
            Command::TransferLeader {
                region_id,
                peer_id,
                responder,
            } => {
                metrics::TRANSFERS.inc();
                drop(responder.send(self.transfer_leader(region_id, peer_id, now)));
            }
            Command::LocksWritten {
                region_id,
                peer_id,
                closed_at,
            } => self.locks_written(region_id, peer_id, closed_at, now),
            Command::Receive(message) => self.receive(message, now)?,
            Command::ReceiveSnapshot {
                message,
                files,
                responder,
            } => {
                let is_accepted = self.store.receive_snapshot(message, files, now)?;
                if !is_accepted {
                    metrics::REJECTED_SNAPSHOTS.inc();
                }

                // The sender may have given up.
                let _ = responder.send(is_accepted);
            }
            Command::SnapshotSent {
                region_id,
                peer_id,
                arrived,
            } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.snapshot_sent(peer_id, arrived);
                }
            }
            Command::Unreachable { region_id, peer_id } => {
                if let Some(peer) = self.store.wake(region_id) {
                    peer.unreachable(peer_id);
                }
            }
            Command::Query(query) => self.handle_query(query),
            Command::Liveness => self.store.handle_liveness_changes(now),
            // Only wakes the event loop, which checks for results in every iteration.
            Command::Finished => {}
            Command::CheckConsistency {
                region_id,
                context,
                reply,
            } => {
                self.store
                    .check_consistency(region_id, &context, reply, now);
            }
            Command::Recover { steps, responder } => {
                self.store.recover(steps, now)?;
                drop(responder.send(self.store.replica_reports()));
            }
            Command::ShrinkLogs(responder) => {
                self.store.propose_all_compactions(now);
                self.shrinking
                    .get_or_insert((self.ticks, Vec::new()))
                    .1
                    .push(responder);
            }
        }
        Ok(())
    }

    fn administer(
        &mut self,
        region_id: u64,
        command: AdminCommand,
        now: Instant,
    ) -> raftstore::Result<()> {
        metrics::ADMIN_COMMANDS.inc();
        if command.request.get_cmd_type() != AdminCmdType::PrepareMerge {
            self.store.administer(region_id, command, now);
            return Ok(());
        }
        let locks = self
            .shared
            .regions
            .get(region_id)
            .map(|it| it.locks.clone());
        self.store
            .prepare_merge(region_id, merge::with_locks(command, locks), now)
    }

    fn receive(&mut self, message: RaftMessage, now: Instant) -> raftstore::Result<()> {
        let shared = &self.shared;
        if resolved_ts::is_for_store(&message) {
            if let Some(response) =
                resolved_ts::receive(&message, &shared.regions, &shared.commands)
            {
                shared.transport.send(vec![response]);
            }
            return Ok(());
        }

        // Like a client's write, an entry goes to the Raft log and to the KV engine.
        let entries = message.get_message().entries.iter();
        let entry_bytes: usize = entries.map(|entry| entry.data.len()).sum();
        shared.disk.count(2 * entry_bytes);

        let is_unwanted = disk_state::forbids(shared.disk.status(), &message)
            || (shared.regions.is_draining() && drain::is_leader_transfer(&message));
        match is_unwanted {
            true => Ok(()),
            false => self.store.receive(message, now),
        }
    }

    /// Handles a command while the disk is full. Reads that need no other store are served;
    /// requests that would write are rejected and must be retried.
    pub(super) fn execute_while_disk_full(&mut self, command: Command, now: Instant) {
        match command {
            Command::Read(region_id, command) => self.store.read(region_id, command, now),
            Command::Query(query) => self.handle_query(query),
            Command::Liveness if matches!(self.deferred.last(), Some(Command::Liveness)) => {}
            Command::Liveness | Command::SnapshotSent { .. } => self.deferred.push(command),
            command => {
                // The request has not been proposed. An undetermined result would keep its keys
                // latched.
                let error =
                    region_error::disk_full(self.store.store_id(), "no space left on the disk");
                command.reject(error.into());
            }
        }
    }

    /// Responds to a query. The caller may have dropped its receiver.
    fn handle_query(&self, query: Query) {
        match query {
            Query::RegionHeartbeats { of, responder } => {
                let peers = of.iter().filter_map(|id| self.store.peer(*id));
                drop(responder.send(peers.filter_map(Peer::region_heartbeat).collect()));
            }
            Query::Progress { of, responder } => {
                let peers = of.iter().filter_map(|id| self.store.peer(*id));
                drop(responder.send(peers.filter_map(Peer::progress).collect()));
            }
            Query::Status {
                region_id,
                responder,
            } => {
                drop(responder.send(self.store.peer(region_id).map(Peer::status)));
            }
            Query::CheckLeaders { leaders, responder } => {
                let peer = |id| self.store.peer(id);
                let agreed = leaders.iter().filter(|leader| {
                    peer(leader.get_region_id()).is_some_and(|peer| peer.agrees_on(leader))
                });
                drop(responder.send(agreed.map(LeaderInfo::get_region_id).collect()));
            }
        }
    }

    fn flashback(&mut self, region_id: u64, command: FlashbackCommand, now: Instant) {
        let checked = match self.store.peer(region_id) {
            None => Err(missing_region(self.store.store_id(), &command.ctx).into()),
            Some(peer) => peer.check(&command.ctx).and_then(|()| {
                let finished = self.shared.regions.finished_flashback();
                flashback::request(peer.region(), command.change, finished)
            }),
        };
        match checked {
            Err(error) => command.reject(error),
            Ok(None) => drop(command.responder.send(Ok(()))),
            Ok(Some(request)) => {
                let FlashbackCommand {
                    ctx,
                    change,
                    responder,
                } = command;
                let reply = Box::new(flashback::FlashbackReply {
                    regions: self.shared.regions.clone(),
                    change,
                    responder,
                });
                let request_ctx = RequestContext {
                    ctx,
                    ..RequestContext::default()
                };
                let command = AdminCommand {
                    request_ctx,
                    request,
                    reply,
                };
                self.store.administer(region_id, command, now);
            }
        }
    }
}
