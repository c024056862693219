//! Handing the leadership over.
//!
//! A leader here tells the other member at once to stand for election. One of the original asks first: the member answers
//! how far it has applied the log, and with that the leader decides. Where it has locks in memory, it puts them into the
//! log, behind them an order to that member, and hands over when it hears that the order was applied.

use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb::PeerRole;
use raft_log_engine::RaftLog;

use super::Peer;
use crate::command::Refusal;
use crate::{members, refusals};

/// Marks the answer to an order that came through the log.
const ORDER_APPLIED: &[u8] = &[1];

/// Ticks after which a transfer is given up. Nothing is written while the other one is awaited.
const TICKS_MAX: usize = 2;

impl<L: RaftLog> Peer<L> {
    /// A tick has passed, in which the other one may have taken over, or not.
    pub(super) fn limit_transfer(&mut self) {
        let is_awaited = self.raft.raft.lead_transferee.is_some();
        self.awaited = if is_awaited { self.awaited + 1 } else { 0 };
        if self.awaited > TICKS_MAX {
            // It may still lead, if the order to do so comes late. There is no lease any more that would not bear it.
            self.raft.raft.abort_leader_transfer();
            self.awaited = 0;
        }
    }

    /// Goes on leading at once if the store of the one that is awaited has fallen silent.
    pub(crate) fn give_up_hopeless_transfer(&mut self) {
        let awaited = self.raft.raft.lead_transferee;
        if awaited.is_some_and(|peer_id| self.is_on_silent_store(peer_id)) {
            self.raft.raft.abort_leader_transfer();
        }
    }

    /// Stores know that seconds before a region or the placement driver does.
    fn is_on_silent_store(&self, peer_id: u64) -> bool {
        let member = members::by_id(self.region(), peer_id);
        let known = self.liveness.as_ref().zip(member);
        known.is_some_and(|(liveness, member)| liveness.is_silent(member.get_store_id()))
    }

    /// Hands the leadership to another member. It is an attempt: whether it succeeds is seen by who leads.
    pub fn transfer_leader(&mut self, peer_id: u64) -> Result<(), Refusal> {
        let region_id = self.region().get_id();
        self.state().check_leader().map_err(refusals::of)?;
        let target = members::by_id(self.region(), peer_id);
        let votes = target
            .is_some_and(|it| matches!(it.get_role(), PeerRole::Voter | PeerRole::IncomingVoter));
        if !votes {
            let what = format!("peer {peer_id} has no vote, and cannot lead");
            return Err(refusals::refused(region_id, what));
        }
        if self.raft.raft.has_pending_conf() {
            let what = "its members are changing";
            return Err(refusals::refused(region_id, what));
        }
        // Nothing is written while the other one is awaited, and it may be gone for good.
        if self.silent_ticks(peer_id) > self.context.config.election_ticks / 2
            || self.is_on_silent_store(peer_id)
        {
            let what = format!("peer {peer_id} has not answered for a while, and may be gone");
            return Err(refusals::refused(region_id, what));
        }
        self.raft.transfer_leader(peer_id);
        Ok(())
    }

    /// Whether it could lead the region: it votes, and is not about to get other data.
    pub(crate) fn can_lead(&self) -> bool {
        let votes = matches!(
            self.me.get_role(),
            PeerRole::Voter | PeerRole::IncomingVoter
        );
        votes
            && self.raft.raft.promotable()
            && self.incoming.is_none()
            && !self.corrupt
            && !self.is_restoring()
    }

    /// A leader asks whether this member is ready to follow it. Whoever is not says nothing.
    pub(super) fn answer_offer(&mut self, offer: &Message) {
        let is_of_leader = offer.from == self.raft.raft.leader_id && !self.is_leader();
        if is_of_leader && offer.log_term == self.term() && self.is_initialized() && self.can_lead()
        {
            self.tell_applied(&[]);
        }
    }

    /// The order to take over was applied here. What was proposed in an earlier term is no leader's wish any more.
    pub(super) fn answer_order(&mut self, term: u64) {
        if term == self.term() && !self.is_leader() && self.raft.raft.leader_id != 0 {
            self.tell_applied(ORDER_APPLIED);
        }
    }

    fn tell_applied(&mut self, mark: &'static [u8]) {
        let mut answer = Message::default();
        answer.set_msg_type(MessageType::MsgTransferLeader);
        answer.from = self.me.get_id();
        answer.to = self.raft.raft.leader_id;
        answer.index = self.apply.applied().index;
        // The term itself belongs to the library, and is not set in messages of this kind.
        answer.log_term = self.term();
        answer.context = mark.into();
        self.raft.raft.msgs.push(answer);
    }
}
