//! Routes the requests of clients: writes, admin commands, ingests and reads.

use kvproto_messages::raft_cmdpb::{AdminRequest, RaftCmdRequest};
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::command::{
    AdminCommand, FollowerRead, IngestCommand, ReadCommand, Rejection, Reply, WriteCommand,
};
use crate::epoch::EpochCheck;
use crate::log::Position;
use crate::peer::admission::Admission;
use crate::peer::group::CommitBroadcast;
use crate::peer::ingest::IngestReply;
use crate::peer::wire::commands;
use crate::peer::{Peer, proposals};

impl<L: RaftLog> Peer<L> {
    /// Adds a write to the batch that is proposed when the next round begins.
    pub fn write(&mut self, command: WriteCommand, now: Instant) {
        match self.is_range_changing() {
            true => self.proposals.hold(command),
            false => self.add_to_batch(command, now),
        }
    }

    /// Proposes an admin command.
    pub fn administer(&mut self, command: AdminCommand, now: Instant) {
        self.propose_batch(now);

        match self.admission(now).check_admin(&command, &self.membership) {
            Ok(()) => self.propose_admin(command.request, command.reply, now),
            Err(error) => command.reply.finish(Err(error)),
        }
    }

    /// Proposes the ingest of staged SSTs as an entry of its own.
    pub fn ingest(&mut self, command: IngestCommand, now: Instant) {
        self.propose_batch(now);

        let reply = match self.admission(now).check_ingest(&command) {
            Ok(reservation) => IngestReply::wrap(command.reply, reservation),
            Err(error) => return command.reply.finish(Err(error)),
        };
        let ingest = commands::ingest(&self.group.facts(), command.ssts);
        self.propose(&ingest, vec![reply], now);
    }

    /// Serves a linearizable read: at once under the lease, otherwise through read index.
    pub fn read(&mut self, read: ReadCommand, now: Instant) {
        let admission = self.admission(now);
        if let Err(error) = admission.check_read(&read) {
            return (read.reply)(Err(error));
        }

        if admission.facts.has_own_entry_applied() && self.lease.allows_read(&admission.facts, now)
        {
            (read.reply)(Ok(admission.facts.read_view()));
        } else {
            self.leader_reads.enqueue(read);
        }
    }

    /// Serves a linearizable read, whether or not this peer is the leader.
    pub fn follower_read(&mut self, read: FollowerRead, now: Instant) {
        let facts = self.group.facts();
        if facts.is_leader() || !facts.is_initialized() {
            return self.read(read.read, now);
        }

        let is_rebuilding = self.is_restoring() || self.role.is_fenced();
        self.follower_reads.enqueue(&facts, read, is_rebuilding);
    }

    /// Requests a renewal of the lease if it expires before `time`. Readers call this when the
    /// lease is about to expire.
    pub fn renew_lease(&mut self, time: Instant) {
        if self.is_leader() && self.lease.ends_before(time) {
            self.leader_reads.request_renewal();
        }
    }

    fn is_range_changing(&self) -> bool {
        self.proposals.is_changing_range() || self.merge_preparation.is_active()
    }

    pub(super) fn admission(&self, now: Instant) -> Admission<'_> {
        Admission {
            facts: self.group.facts(),
            proposals: &self.proposals,
            is_range_changing: self.is_range_changing(),
            now,
        }
    }

    pub(super) fn add_to_batch(&mut self, mut write: WriteCommand, now: Instant) {
        if let Err(error) = self.admission(now).check_write(&mut write) {
            return write.reply.finish(Err(error));
        }

        if let Some((command, replies)) = self.proposals.add_to_batch(&self.group.facts(), write) {
            self.propose(&command, replies, now);
        }
    }

    pub(super) fn propose_batch(&mut self, now: Instant) {
        if let Some((command, replies)) = self.proposals.take_batch() {
            self.propose(&command, replies, now);
        }
    }

    /// Proposes an admin command that was checked against the current epoch.
    pub(super) fn propose_admin(
        &mut self,
        request: AdminRequest,
        reply: Box<dyn Reply>,
        now: Instant,
    ) {
        self.propose_batch(now);

        let changes_range = EpochCheck::by(request.get_cmd_type()).version;
        let command = commands::admin(&self.group.facts(), request);
        if let Some(at) = self.propose(&command, vec![reply], now)
            && changes_range
        {
            self.proposals.begin_range_change(at);
            self.lease.suspend();

            // Until the followers have applied a split, the new region has no voters to elect its
            // leader.
            self.group.set_commit_broadcast(CommitBroadcast::AtOnce);
        }
    }

    pub(super) fn propose(
        &mut self,
        command: &RaftCmdRequest,
        replies: Vec<Box<dyn Reply>>,
        now: Instant,
    ) -> Option<Position> {
        let facts = self.group.facts();
        let paused = self.flow.paused_followers(&facts, &self.membership);

        if let Err(error) = self.group.propose(command, &paused) {
            proposals::reject_dropped(&self.group.facts(), replies, &error);
            return None;
        }
        self.proposals.appended(&self.group.facts(), replies, now)
    }

    /// Resubmits the writes held for a range change, which has been applied or never will be.
    pub(super) fn end_range_change(&mut self, now: Instant) {
        if self.proposals.end_range_change() {
            self.lease.resume();
            self.group.set_commit_broadcast(CommitBroadcast::Deferred);
            self.resubmit_held(now);
        }
    }

    pub(super) fn resubmit_held(&mut self, now: Instant) {
        for command in self.proposals.take_held() {
            self.write(command, now);
        }
    }

    /// Handles a disk that fills up during a round.
    pub(crate) fn stalled(&mut self) {
        self.proposals.disk_filled(&self.group.facts());
    }

    /// Rejects the reads that wait for a quorum, which a store with a full disk cannot reach.
    pub(crate) fn reject_pending_reads(&mut self) {
        let facts = self.group.facts();
        self.follower_reads.reject_all(&facts, "the disk is full");

        if !self.leader_reads.is_empty() && !facts.is_singleton() {
            self.leader_reads.reject_all(&facts.no_leader());
        }
    }

    /// Fails or abandons all requests that wait for this peer.
    pub(crate) fn fail_pending_requests(&mut self) {
        self.lease.end();
        self.group.revoke_applied_index();

        let error: Rejection = kv::region_error::region_not_found(self.region().get_id()).into();
        self.leader_reads.reject_all(&error);
        self.follower_reads.fail_all(&error);
        self.merge_preparation.abort(&error);
        self.abort_consistency_check(&error);
        self.proposals.abandon();
        self.proposals.reject_unproposed(&error);
    }
}
