//! Routes the messages from other peers, and wraps those of raft-rs for sending.

use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::log::Position;
use crate::peer::message_check::{self, Problem};
use crate::peer::vote_guard::Verdict;
use crate::peer::wire::{self, LivenessTag, Notice, ReadContext};
use crate::peer::{Peer, transfer};

impl<L: RaftLog> Peer<L> {
    /// Handles a message from another peer. The store has checked that it is addressed to this
    /// peer.
    pub fn step(&mut self, mut raft_message: RaftMessage) {
        let from = raft_message.take_from_peer();
        let message = raft_message.take_message();
        let facts = self.group.facts();

        if self.is_quarantined() {
            // The sender may be the leader, which has to learn of the quarantine.
            self.membership.cache_unless_member(&facts, &from);
        }
        if self.is_stopped() {
            return;
        }

        let snapshot = self.incoming_snapshot.received_at();
        match message_check::check(&facts, self.group.raft(), from.get_id(), &message, snapshot) {
            Ok(()) => {}
            Err(Problem::Dropped) => return,
            Err(Problem::LostEntries(what)) => return self.quarantine(what),
            Err(Problem::LostWrites(index)) => return self.quarantine_for_lost_writes(index),
        }

        self.membership.cache_unless_member(&facts, &from);
        if facts.is_leader() {
            self.membership.record_message(&facts, message.from);
            self.corrupt_data.record_responder(message.from);
        }
        if wire::is_from_leader(&message) {
            self.role.leader_seen();
        }

        // raft-rs would treat these messages in another way.
        match (message.get_msg_type(), ReadContext::of(&message)) {
            (MessageType::MsgTransferLeader, _) => {
                let response = transfer::response_to_request(&facts, &message);
                if let Some(response) = response.filter(|_| self.can_lead()) {
                    self.group.send(response);
                }
            }
            (MessageType::MsgReadIndex, Some(context)) => {
                let reads = &mut self.leader_reads;
                let response = reads.receive_request(&facts, message.from, context);
                self.send(Vec::from_iter(response));
            }
            (MessageType::MsgReadIndexResp, Some(context)) => {
                if let Some(at) = self.follower_reads.receive_response(&message, context) {
                    self.learn_commit(at.index, at.term);
                }
            }
            _ => {
                let tag = LivenessTag::from_bytes(raft_message.get_extra_ctx());
                self.step_raft(&from, message, tag);
            }
        }
    }

    fn step_raft(&mut self, from: &metapb::Peer, mut message: Message, tag: Option<LivenessTag>) {
        match self.vote_guard.check(&self.group.facts(), &message) {
            Verdict::Pass => {}
            Verdict::ClearAndPass => self.clear_vote_guard(),
            Verdict::Drop => return,
        }
        let is_timeout_now = message.get_msg_type() == MessageType::MsgTimeoutNow;
        if is_timeout_now && !self.can_campaign() {
            return;
        }
        if !message_check::correct_rejection(self.group.raft(), &mut message) {
            return;
        }

        if let Some(LivenessTag::Bound(support)) = tag
            && self.is_leader()
            && message.term == self.term()
        {
            self.lease
                .record_supporter(&self.group.facts(), from, support);
        }

        let claimed_leadership =
            wire::is_from_leader(&message).then_some((message.from, message.term));
        match is_timeout_now {
            true => self.accept_transfer(message),
            false => self.group.step(message),
        }
        self.charge_backlog();
        self.end_lease_if_deposed();

        let facts = self.group.facts();
        if claimed_leadership == Some((facts.leader_id, facts.term)) {
            self.vote_guard.acknowledge(&facts, from, tag);
        }
    }

    pub(crate) fn receive_notice(&mut self, message: &RaftMessage, notice: Notice, now: Instant) {
        let from = message.get_from_peer();
        let sender_id = from.get_id();
        let facts = self.group.facts();

        match notice {
            Notice::Quarantined => {
                if self.membership.mark_down(&facts, sender_id) {
                    self.group.report_unreachable(sender_id);
                }
            }
            Notice::HashRequest(index) => {
                if let Some(hash) = self.consistency.hash_notice(&facts, index) {
                    self.outbox.notify(&facts, from, hash);
                }
            }
            Notice::Hash(index, hash) => {
                self.consistency.record_hash(sender_id, index, hash);
                self.finish_check_if_complete(now);
            }
            Notice::CorruptData => self.receive_corruption_report(from, now),
            Notice::QuarantineGranted => self.receive_quarantine_grant(sender_id, now),
            Notice::CancelMerge if facts.is_leader() => {
                self.cancel_merge(message.get_region_epoch(), now);
            }
            // The sender repeats it when it knows the new leader.
            Notice::CancelMerge => {}
            Notice::ApplyLag(index) => self.membership.record_apply_lag(&facts, sender_id, index),
            // The store handles it, because it may have been unable to create the peer.
            Notice::Stuck => {}
        }
    }

    /// Commits the log up to an entry that the leader of `term` has appended and committed, if this
    /// follower has it. Otherwise it would learn of the commit with the next entry or heartbeat.
    pub fn learn_commit(&mut self, index: u64, term: u64) {
        if !self.is_paused() && !self.is_stopped() && !self.is_leader() && term != 0 {
            self.group.commit_if_present(Position { index, term });
        }
    }

    /// Reports that the store of `peer_id` is unreachable.
    pub fn unreachable(&mut self, peer_id: u64) {
        self.group.report_unreachable(peer_id);
    }

    /// Broadcasts a Raft heartbeat if this peer is the leader.
    pub(crate) fn broadcast_heartbeat(&mut self) {
        self.group.broadcast_heartbeat();
    }

    /// Returns the other peers of the region, including those known only from messages.
    pub(crate) fn known_peers(&self) -> Vec<metapb::Peer> {
        self.membership.known_peers(&self.group.facts())
    }

    /// Remembers peers that may have a newer state of the region.
    pub(crate) fn cache_peers(&mut self, peers: &[metapb::Peer]) {
        peers.iter().for_each(|peer| self.membership.cache(peer));
    }

    pub(super) fn notify_known_peers(&mut self, notice: Notice) {
        for peer in self.known_peers() {
            self.outbox.notify(&self.group.facts(), &peer, notice);
        }
    }

    pub(super) fn send(&mut self, messages: Vec<Message>) {
        let messages = self.wrap_all(messages);
        self.outbox.push_all(messages);
    }

    /// Adds the metadata that the receivers need, and accounts for the messages as sent.
    pub(super) fn wrap_all(&mut self, messages: Vec<Message>) -> Vec<RaftMessage> {
        let mut wrapped = Vec::with_capacity(messages.len());

        for message in messages {
            let facts = self.group.facts();
            match message.get_msg_type() {
                // From now on the transferee may become leader at any time.
                MessageType::MsgTimeoutNow => self.lease.end(),
                MessageType::MsgAppend => self.flow.charge_new_entries(&facts, &message),
                _ => {}
            }

            if let Some(to) = self.membership.find(&facts, message.to) {
                let tag = self.lease.tag_for(&facts, &message);
                let tag = tag.or_else(|| self.vote_guard.take_binding_report(&message));
                wrapped.push(wire::wrap(&facts, to, message, tag));
            }
        }
        wrapped
    }
}
