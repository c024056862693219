//! Validates Raft messages from other peers and steps raft-rs with them.
//!
//! raft-rs trusts its peers and panics when a message contradicts its state. Such a message can
//! come from a store that has lost its disk, from another program, or from a fault. It is dropped
//! and logged here.

use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb;
use kvproto::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Peer;
use super::liveness_tag::LivenessTag;
use super::read_context::ReadContext;

/// No real cluster reaches a higher term.
const MAX_TERM: u64 = 1 << 56;

/// Returns whether a message can create a peer. Such messages carry the region's range.
pub(crate) fn is_initial(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => true,
        MessageType::MsgHeartbeat => message.commit == 0,
        _ => false,
    }
}

/// Returns whether only a leader sends this type of message.
pub(crate) fn is_from_leader(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
    )
}

/// Returns the payload of a valid read index message.
fn read_context(message: &Message) -> Option<ReadContext> {
    match (message.get_msg_type(), message.get_entries()) {
        (MessageType::MsgReadIndex | MessageType::MsgReadIndexResp, [entry]) => {
            ReadContext::from_bytes(&entry.data)
        }
        _ => None,
    }
}

impl<L: RaftLog> Peer<L> {
    /// Handles a message from another peer. The store has checked that it is addressed to this
    /// peer.
    pub fn step(&mut self, mut message: RaftMessage) {
        let from = message.take_from_peer();
        let is_member = crate::members::by_id(self.region(), from.get_id()).is_some();
        if self.is_quarantined() && !is_member {
            // The sender may be the leader, which has to learn of the quarantine.
            self.membership
                .peer_cache
                .insert(from.get_id(), from.clone());
        }
        if self.is_quarantined() || self.is_restoring() || self.role.is_fenced || self.is_frozen() {
            return;
        }
        let tag = LivenessTag::from_bytes(message.get_extra_ctx());
        let mut message = message.take_message();
        if is_member && let Some(what) = self.lost_entries(&message) {
            return self.quarantine(what);
        }
        if is_member && let Some(index) = self.committed_conflict(&message) {
            return self.quarantine_with_lost_writes(index);
        }
        if let Err(what) = self.check_message(&message) {
            if is_from_leader(&message) && message.term < self.term() {
                // A former leader's messages may arrive after a partition heals, and need not match
                // the log any more.
                return;
            }
            tracing::warn!(
                region_id = self.region().get_id(),
                peer_id = self.me.get_id(),
                from = from.get_id(),
                kind = ?message.get_msg_type(),
                error = what,
                "raft message dropped"
            );
            return;
        }
        if !is_member {
            self.membership
                .peer_cache
                .insert(from.get_id(), from.clone());
        }
        if self.is_leader() {
            self.membership.needs_report |= self.is_silent(message.from);
            if self.has_missed_heartbeats(message.from) {
                self.reset_stall(message.from);
            }
            self.membership.silence.insert(message.from, 0);
            self.record_responder(message.from);
        }
        if is_from_leader(&message) {
            self.role.leaderless = 0;
        }
        if self.intercept(&message) {
            return;
        }
        let is_timeout = message.get_msg_type() == MessageType::MsgTimeoutNow;
        if self.breaks_vote_guard(&message)
            || (is_timeout && !self.can_campaign())
            || !self.correct_rejection(&mut message)
        {
            return;
        }
        if let Some(LivenessTag::Bound(support)) = tag
            && self.is_leader()
            && message.term == self.term()
        {
            self.record_supporter(&from, support);
        }
        self.yield_to_other_pre_candidate(&message);
        let leader = is_from_leader(&message).then_some((message.from, message.term));
        // An error means that the message is useless: it is stale or from an unknown peer.
        let _ = self.raft.step(message);
        self.charge_backlog();
        self.end_lease_if_deposed();
        if leader == Some((self.raft.raft.leader_id, self.term())) {
            self.acknowledge_leader(&from, tag);
        }
        self.set_election_timeout();
    }

    /// Handles the messages that raft-rs would treat in another way. Returns `false` for all
    /// others.
    fn intercept(&mut self, message: &Message) -> bool {
        match (message.get_msg_type(), read_context(message)) {
            (MessageType::MsgTransferLeader, _) => self.respond_to_transfer_request(message),
            (MessageType::MsgReadIndex, Some(it)) => self.receive_read_request(message.from, it),
            (MessageType::MsgReadIndexResp, Some(it)) => self.receive_read_index(message, it),
            _ => return false,
        }
        true
    }

    /// Describes the loss, if `message` shows that this peer has lost entries that it acknowledged:
    /// the commit index in a Raft heartbeat never exceeds the follower's match index.
    fn lost_entries(&self, message: &Message) -> Option<String> {
        let last = self.raft.raft.raft_log.last_index();
        let is_current = (self.term()..=MAX_TERM).contains(&message.term);
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        (is_heartbeat && is_current && message.commit > last).then(|| {
            format!(
                "its log ends at index {last}, but it has acknowledged index {}; the data directory may be an earlier copy",
                message.commit
            )
        })
    }

    /// Returns an index at which the log of a new leader differs from what this peer has committed.
    /// Raft rules that out, unless a voter has lost its state.
    fn committed_conflict(&self, message: &Message) -> Option<u64> {
        let is_current = (self.term()..=MAX_TERM).contains(&message.term);
        if message.get_msg_type() != MessageType::MsgAppend || !is_current {
            return None;
        }

        // raft-rs returns term 0 for an index outside the log.
        let log = &self.raft.raft.raft_log;
        let term_at = |index| log.term(index).ok().filter(|term| *term != 0);
        let commit_term = term_at(log.committed)?;
        if message.term <= commit_term {
            return None;
        }

        let previous = (message.index, message.log_term);
        let appended = message
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term));
        let (index, _) = std::iter::once(previous)
            .chain(appended)
            .filter(|(index, term)| *index <= log.committed && *term != 0)
            .find(|(index, term)| match term_at(*index) {
                Some(own_term) => *term != own_term,
                // The entry is compacted, but terms never decrease along a log.
                None => *term > commit_term,
            })?;
        Some(index)
    }

    /// Keeps a delayed rejection from moving a follower's next index to or below its match index,
    /// as it would in raft-rs. Returns `false` if the message must be dropped.
    fn correct_rejection(&self, message: &mut Message) -> bool {
        let is_rejection = message.get_msg_type() == MessageType::MsgAppendResponse
            && message.reject
            && message.request_snapshot == raft::INVALID_INDEX;
        if !is_rejection || !self.is_leader() || message.term != self.term() {
            return true;
        }
        let raft = &self.raft.raft;
        let matched = raft.prs().get(message.from).map_or(0, |it| it.matched);
        let is_earlier = |term| message.log_term < term;
        if message.reject_hint < matched || raft.raft_log.term(matched).is_ok_and(is_earlier) {
            (message.reject_hint, message.log_term) = (message.reject_hint.max(matched), 0);
        }
        message.index > matched || matched == 0
    }

    /// Returns whether the peer has been without a leader long enough to send a stale peer check
    /// now.
    pub(crate) fn misses_leader(&self) -> bool {
        let after = self.context.config.missing_leader_ticks;
        !self.is_quarantined()
            && !self.is_restoring()
            && self.role.leaderless > 0
            && self.role.leaderless.is_multiple_of(after)
    }

    /// Returns the other peers of the region, including those known only from messages.
    pub(crate) fn known_peers(&self) -> Vec<metapb::Peer> {
        let members = self.region().get_peers().iter();
        let all = members.chain(self.membership.peer_cache.values());
        let others = all.filter(|other| other.get_store_id() != self.context.store_id);
        others.cloned().collect()
    }

    /// Remembers peers that may have a newer state of the region.
    pub(crate) fn cache_peers(&mut self, peers: &[metapb::Peer]) {
        let unknown = peers.iter().map(|peer| (peer.get_id(), peer.clone()));
        self.membership.peer_cache.extend(unknown);
    }

    /// Reports that the store of `peer_id` is unreachable.
    pub fn unreachable(&mut self, peer_id: u64) {
        self.raft.report_unreachable(peer_id);
    }

    fn check_message(&self, message: &Message) -> Result<(), String> {
        if message.term > MAX_TERM {
            return Err(format!("term {} is too large", message.term));
        }
        let log = &self.raft.raft.raft_log;
        let (committed, last) = (log.committed, log.last_index());
        match message.get_msg_type() {
            // Proposals are not forwarded: clients contact the leader directly.
            MessageType::MsgPropose => Err("this message type is not sent between stores".into()),
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                let context = read_context(message).map(drop);
                context.ok_or_else(|| "invalid read index context".into())
            }
            MessageType::MsgSnapshot => {
                let metadata = message.get_snapshot().get_metadata();
                let incoming = self.incoming.received.as_ref();
                let expected = incoming.map(|it| (it.at.index, it.at.term));
                match expected == Some((metadata.index, metadata.term)) {
                    true => Ok(()),
                    false => Err("the snapshot files were not received first".into()),
                }
            }
            MessageType::MsgHeartbeat if message.commit > last => Err(format!(
                "commit index {} exceeds last log index {last}",
                message.commit
            )),
            MessageType::MsgAppend => {
                let mut index = message.index;
                for entry in &message.entries {
                    index = index.checked_add(1).ok_or("entry index overflows")?;
                    if entry.index != index {
                        return Err(format!("entry has index {}, expected {index}", entry.index));
                    }
                    let settled = index <= committed && index >= log.first_index();
                    if settled && !log.match_term(index, entry.term) {
                        return Err(format!(
                            "entry {index} of term {} conflicts with a committed entry",
                            entry.term
                        ));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
