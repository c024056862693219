//! Leader transfer with in-memory pessimistic locks.
//!
//! The leader closes its lock table and writes the locks, so that the next leader finds them in the
//! lock column family. Requests may overlap, and the table stays closed while any of them can still
//! succeed.

use engine_traits::{Cf, KvEngine};
use kv::in_memory_locks::LockTableStatus;
use kv::{Modify, region_error};
use raft_log_engine::RaftLog;
use raftstore::{Done, Rejection, Reply, RequestContext, WriteCommand};
use runtime::Instant;

use super::EventLoop;
use crate::commands::{Command, CommandQueue};
use crate::write::requests;

/// The pending leader transfers of a region.
pub(super) struct Transfers {
    /// When the first of them closed the lock table.
    closed_at: Instant,
    /// When all of them count as failed.
    deadline: Instant,
    /// The number of those that have not been rejected.
    count: usize,
}

impl<E: KvEngine, L: RaftLog> EventLoop<E, L> {
    /// Starts a leader transfer, or the write of the locks that precedes it.
    pub(super) fn transfer_leader(
        &mut self,
        region_id: u64,
        peer_id: u64,
        now: Instant,
    ) -> Result<(), Rejection> {
        let view = self.shared.regions.get(region_id);
        let locks = view.map(|view| view.locks.begin_transfer());
        let locks = locks.unwrap_or_default();
        let deadline = self.transfer_deadline(now);
        let transfers = self.transferring.entry(region_id).or_insert(Transfers {
            closed_at: now,
            deadline,
            count: 0,
        });
        (transfers.deadline, transfers.count) = (deadline, transfers.count + 1);
        let closed_at = transfers.closed_at;
        if locks.is_empty() {
            return self.start_transfer(region_id, peer_id);
        }
        let Some(peer) = self.store.peer(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let request_ctx = RequestContext {
            ctx: peer.request_context(),
            ..RequestContext::default()
        };
        let locks = locks.into_iter();
        let locks = locks.map(|(key, lock)| Modify::Put(Cf::Lock, key, lock.to_bytes()));
        let command = WriteCommand {
            request_ctx,
            requests: requests(locks.collect()),
            one_pc: false,
            reply: Box::new(LocksWrittenReply {
                commands: self.shared.commands.clone(),
                region_id,
                peer_id,
                closed_at,
            }),
        };
        self.store.write(region_id, command, now);
        Ok(())
    }

    /// Continues a transfer, unless the table has been open since its locks were taken.
    pub(super) fn locks_written(
        &mut self,
        region_id: u64,
        peer_id: u64,
        closed_at: Instant,
        now: Instant,
    ) {
        let view = self.shared.regions.get(region_id);
        let is_closed = view.is_some_and(|it| it.locks.status() != LockTableStatus::Normal);
        let deadline = self.transfer_deadline(now);
        let transfers = self.transferring.get_mut(&region_id);
        if let Some(transfers) = transfers.filter(|it| is_closed && it.closed_at == closed_at) {
            transfers.deadline = deadline;
            // The transfer was possible a moment ago. If it no longer is, the leader stays.
            let _ = self.start_transfer(region_id, peer_id);
        }
    }

    /// Reopens the lock tables of the regions whose transfers have timed out.
    pub(super) fn expire_transfers(&mut self, now: Instant) {
        for (region_id, _) in self.transferring.extract_if(.., |_, it| it.deadline <= now) {
            if let Some(view) = self.shared.regions.get(region_id) {
                view.locks.end_transfer();
            }
        }
    }

    fn transfer_deadline(&self, now: Instant) -> Instant {
        let config = &self.shared.config;
        now + config.tick_interval * u32::try_from(config.election_ticks * 2).unwrap_or(u32::MAX)
    }

    fn start_transfer(&mut self, region_id: u64, peer_id: u64) -> Result<(), Rejection> {
        let Some(peer) = self.store.wake(region_id) else {
            return Err(region_error::region_not_found(region_id).into());
        };
        let started = peer.transfer_leader(peer_id);
        if started.is_err()
            && let Some(transfers) = self.transferring.get_mut(&region_id)
        {
            transfers.count -= 1;
            if transfers.count == 0 {
                self.transferring.remove(&region_id);
                if let Some(view) = self.shared.regions.get(region_id) {
                    view.locks.end_transfer();
                }
            }
        }
        started
    }
}

/// Waits for the in-memory locks to be written. The leader transfer continues only if they are.
struct LocksWrittenReply {
    commands: CommandQueue,
    region_id: u64,
    peer_id: u64,
    closed_at: Instant,
}

impl Reply for LocksWrittenReply {
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        if outcome.is_ok() {
            let written = Command::LocksWritten {
                region_id: self.region_id,
                peer_id: self.peer_id,
                closed_at: self.closed_at,
            };
            self.commands.submit(written, 0);
        }
    }
}
