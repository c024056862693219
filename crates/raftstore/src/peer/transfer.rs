//! Leader transfer.
//!
//! A leader of this implementation sends `MsgTimeoutNow` without a prior handshake. A TiKV leader
//! first sends `MsgTransferLeader`, the transferee responds with its applied index, and the leader
//! decides on that. If the TiKV leader holds in-memory pessimistic locks, it proposes them,
//! followed by a `TransferLeader` command, and transfers leadership when the transferee reports
//! that it has applied the command.

use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb::PeerRole;
use raft_log_engine::RaftLog;

use super::Peer;
use crate::command::Rejection;
use crate::{members, rejections};

/// The context that marks the response to a `TransferLeader` command in the log.
const COMMAND_APPLIED: &[u8] = &[1];

/// Ticks after which a transfer is aborted. The region accepts no writes during a transfer.
const TICKS_MAX: usize = 2;

impl<L: RaftLog> Peer<L> {
    /// Counts a tick of the pending transfer, and aborts it on timeout.
    pub(super) fn limit_transfer(&mut self) {
        let is_pending = self.raft.raft.lead_transferee.is_some();
        self.role.transfer_ticks = if is_pending {
            self.role.transfer_ticks + 1
        } else {
            0
        };
        if self.role.transfer_ticks > TICKS_MAX {
            // The transferee may still win if `MsgTimeoutNow` arrives late. That is safe, because
            // the lease has ended.
            self.raft.raft.abort_leader_transfer();
            self.role.transfer_ticks = 0;
        }
    }

    /// Campaigns for a new term if a transfer has ended this term's lease and then failed.
    /// Otherwise every read would need read index for as long as the term lasts. Likewise after an
    /// undetermined write is applied, because writes that are based on this term are rejected.
    pub(super) fn renew_term_if_needed(&mut self) {
        let raft = &self.raft.raft;
        let has_failed = self.lease.has_ended() && raft.lead_transferee.is_none();
        let undetermined = self.proposals.undetermined_in(raft.term);
        if !(has_failed || undetermined.is_some_and(|index| index <= self.applied().0))
            || !self.can_campaign()
            || !self.has_own_entry_applied()
            || raft.has_pending_conf()
        {
            return;
        }
        let sets = members::voters(self.region());
        if !self.can_lead() || !sets.iter().all(|set| self.has_responsive_quorum(set)) {
            return;
        }
        // A transfer to itself: the followers vote at once, which is safe without a lease.
        let mut timeout_now = Message::default();
        timeout_now.set_msg_type(MessageType::MsgTimeoutNow);
        timeout_now.term = self.term();
        self.raft
            .raft
            .become_follower(timeout_now.term, raft::INVALID_ID);
        // A follower accepts this message from any peer.
        let _ = self.raft.raft.step(timeout_now);
    }

    /// Aborts the pending transfer at once if the transferee's store has gone silent.
    pub(crate) fn abort_transfer_to_silent_store(&mut self) {
        let transferee = self.raft.raft.lead_transferee;
        if transferee.is_some_and(|peer_id| self.is_on_silent_store(peer_id)) {
            self.raft.raft.abort_leader_transfer();
        }
    }

    /// Store liveness detects a failed store seconds before Raft or PD does.
    pub(super) fn is_on_silent_store(&self, peer_id: u64) -> bool {
        let member = members::by_id(self.region(), peer_id);
        let known = self.support.liveness.as_ref().zip(member);
        known.is_some_and(|(liveness, member)| liveness.is_silent(member.get_store_id()))
    }

    /// Starts a leader transfer to `peer_id`. `Ok` does not mean that it succeeds: the caller must
    /// check which peer leads.
    pub fn transfer_leader(&mut self, peer_id: u64) -> Result<(), Rejection> {
        let region_id = self.region().get_id();
        self.state().check_leader().map_err(rejections::of)?;
        let target = members::by_id(self.region(), peer_id);
        let votes = target
            .is_some_and(|it| matches!(it.get_role(), PeerRole::Voter | PeerRole::IncomingVoter));
        if !votes {
            let what = format!("peer {peer_id} is not a voter and cannot become leader");
            return Err(rejections::invalid(region_id, what));
        }
        if self.raft.raft.has_pending_conf() {
            let what = "a conf change is pending";
            return Err(rejections::invalid(region_id, what));
        }
        // Writes are blocked during a transfer, and the transferee may have failed permanently.
        if self.silent_ticks(peer_id) > self.context.config.election_ticks / 2
            || self.is_on_silent_store(peer_id)
        {
            let what = format!("peer {peer_id} has not responded recently and may be down");
            return Err(rejections::invalid(region_id, what));
        }
        // A new leader serves nothing until it has applied its backlog.
        if self.membership.stalls.has_apply_lag(peer_id) {
            let what = format!("peer {peer_id} has a backlog of unapplied entries");
            return Err(rejections::invalid(region_id, what));
        }

        self.raft.transfer_leader(peer_id);
        Ok(())
    }

    /// Returns whether this peer could become leader: it is a voter and has no snapshot pending.
    pub(crate) fn can_lead(&self) -> bool {
        let votes = matches!(
            self.me.get_role(),
            PeerRole::Voter | PeerRole::IncomingVoter
        );
        votes
            && self.raft.raft.promotable()
            && self.incoming.received.is_none()
            && !self.is_quarantined()
            && !self.has_given_up_log()
            && !self.is_restoring()
    }

    /// Handles a TiKV leader's `MsgTransferLeader`. A peer that is not ready to lead does not
    /// respond.
    pub(super) fn respond_to_transfer_request(&mut self, request: &Message) {
        let is_from_leader = request.from == self.raft.raft.leader_id && !self.is_leader();
        if is_from_leader
            && request.log_term == self.term()
            && self.is_initialized()
            && self.can_lead()
        {
            self.send_applied_index(&[]);
        }
    }

    /// Responds to an applied `TransferLeader` command. A command from an earlier term is stale and
    /// ignored.
    pub(super) fn respond_to_transfer_command(&mut self, term: u64) {
        if term == self.term() && !self.is_leader() && self.raft.raft.leader_id != 0 {
            self.send_applied_index(COMMAND_APPLIED);
        }
    }

    fn send_applied_index(&mut self, mark: &'static [u8]) {
        let mut response = Message::default();
        response.set_msg_type(MessageType::MsgTransferLeader);
        response.from = self.me.get_id();
        response.to = self.raft.raft.leader_id;
        response.index = self.apply.applied().index;
        // raft-rs owns the `term` field, and it is not set in this message type.
        response.log_term = self.term();
        response.context = mark.into();
        self.raft.raft.msgs.push(response);
    }
}
