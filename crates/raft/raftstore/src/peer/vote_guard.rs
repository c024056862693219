//! The vote guard of a follower, on which the lease of its leader rests.
//!
//! A leader may serve lease reads only while no other peer can be elected. Two mechanisms ensure
//! that.
//!
//! *Time-based lease.* A follower that has acknowledged a leader ignores vote requests for one
//! election timeout. raft-rs drops this guard when it sees a higher term, which any delayed
//! response may carry. So the guard is kept here, and early vote requests are dropped.
//!
//! *Support-based lease*, with store liveness (crate `liveness`):
//!
//! 1. The leader declares in each of its messages that its lease in this term is based only on
//!    support. So its followers need no time-based guard.
//! 2. A follower is bound by its store's support for the leader's store, and reports that support
//!    to the leader. While the support lasts, the follower neither votes for another peer nor
//!    campaigns, whatever terms it sees. The guard ends when the support expires, when the leader
//!    releases the follower, or when the follower learns of an elected leader.
//! 3. The leader serves lease reads while support binds a quorum, itself included. It relies on
//!    each support for a shorter time than it is honoured. A new leader needs the vote of a bound
//!    follower, or of the old leader, which has then ended its lease.
//! 4. The leader gives up its lease before it sends `MsgTimeoutNow`, and during a split.
//!
//! So a region needs no Raft heartbeats to keep its leader, and when a store fails the other stores
//! elect new leaders for all its regions at once.

use fail::fail_point;
use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::HeartbeatResponse;

use super::{Facts, LivenessTag, is_transfer_vote, tagged_message};

/// The restriction on a peer's votes that protects the lease of the leader it acknowledged last.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VoteGuard {
    state: State,
    /// The leader's store. It is kept when the guard is cleared.
    store_id: u64,
    /// The incarnation of that store, or 0 if the leader has not sent it.
    incarnation: u64,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// No leader relies on this peer.
    #[default]
    Cleared,
    /// The leader has a time-based lease.
    Timed { leader_id: u64, ticks_left: usize },
    /// The leader has a support-based lease.
    Supported {
        leader_id: u64,
        /// `None` if this store gave the leader's store no support when the last message arrived.
        binding: Option<Binding>,
        is_binding_requested: bool,
    },
}

/// The support that binds a follower to the leader of a term.
#[derive(Clone, Copy, Debug)]
struct Binding {
    term: u64,
    /// This store's support for the leader's store.
    support: HeartbeatResponse,
    /// This peer or a candidate has lost contact with the leader, so the leader should be probed.
    needs_probe: bool,
}

/// What the guard says about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Pass,
    /// The message passes, and the leader no longer relies on the guard.
    ClearAndPass,
    /// A vote could break the leader's lease.
    Drop,
}

impl VoteGuard {
    fn leader_id(&self) -> Option<u64> {
        match self.state {
            State::Cleared => None,
            State::Timed { leader_id, .. } | State::Supported { leader_id, .. } => Some(leader_id),
        }
    }

    fn binding(&self) -> Option<Binding> {
        match self.state {
            State::Supported { binding, .. } => binding,
            _ => None,
        }
    }

    fn binding_mut(&mut self) -> Option<&mut Binding> {
        match &mut self.state {
            State::Supported { binding, .. } => binding.as_mut(),
            _ => None,
        }
    }

    fn has_ticks_left(&self) -> bool {
        matches!(self.state, State::Timed { ticks_left, .. } if ticks_left > 0)
    }

    /// Returns whether this peer has acknowledged a leader since the guard was last cleared.
    pub(super) fn has_leader(&self) -> bool {
        self.leader_id().is_some()
    }

    /// Returns whether support forbids this peer to help elect another leader. The caller first
    /// clears a guard that [`has_lost_support`](Self::has_lost_support).
    pub(super) fn is_bound(&self) -> bool {
        fail_point!("raftstore_binding_ignored", |_| false);

        self.binding().is_some()
    }

    /// Returns whether the support that bound this peer has expired.
    pub(super) fn has_lost_support(&self, facts: &Facts<'_>) -> bool {
        let Some(binding) = self.binding().filter(|_| self.is_bound()) else {
            return false;
        };

        facts
            .liveness
            .is_none_or(|liveness| !liveness.still_supports(self.store_id, binding.support))
    }

    pub(super) fn clear(&mut self) {
        self.state = State::Cleared;
    }

    /// Judges a message. A vote request with a stale term passes, so that raft-rs can reject it.
    pub(super) fn check(&mut self, facts: &Facts<'_>, message: &Message) -> Verdict {
        let is_vote_request = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if !is_vote_request || message.term < facts.term || is_transfer_vote(message) {
            return Verdict::Pass;
        }

        // The former leader is campaigning, so it has stepped down. raft-rs would ignore it for an
        // election timeout after its last heartbeat. But a request for the current term may be a
        // delayed one from before its election.
        if self.leader_id() == Some(message.from) {
            return match facts.liveness.is_some() && message.term > facts.term {
                true => Verdict::ClearAndPass,
                false => Verdict::Pass,
            };
        }

        if self.has_lost_support(facts) {
            Verdict::ClearAndPass
        } else if self.is_bound() {
            self.request_probe();
            Verdict::Drop
        } else if self.has_ticks_left() {
            Verdict::Drop
        } else {
            Verdict::Pass
        }
    }

    /// Sets the guard after raft-rs has accepted a message from the leader.
    pub(super) fn acknowledge(
        &mut self,
        facts: &Facts<'_>,
        leader: &metapb::Peer,
        tag: Option<LivenessTag>,
    ) {
        let leader_id = leader.get_id();
        let store_id = leader.get_store_id();

        if let Some(liveness) = facts.liveness
            && let Some(incarnation) = tag.and_then(LivenessTag::leader_incarnation)
        {
            let support = liveness.support_for(store_id, incarnation);
            let binding = support.map(|support| Binding {
                term: facts.term,
                support,
                needs_probe: false,
            });
            let is_binding_requested =
                self.is_binding_requested() || matches!(tag, Some(LivenessTag::RequestsBinding(_)));

            self.store_id = store_id;
            self.incarnation = incarnation;
            self.state = State::Supported {
                leader_id,
                binding,
                is_binding_requested,
            };
            return;
        }

        // The leader of a term never returns to a time-based lease. It sent this message before its
        // switch to support, or its version does not tag snapshots.
        let binding = self.binding();
        if binding.is_some_and(|binding| binding.term == facts.term) {
            return;
        }

        self.store_id = store_id;
        self.incarnation = 0;
        self.state = State::Timed {
            leader_id,
            ticks_left: facts.config.election_ticks,
        };
    }

    fn is_binding_requested(&self) -> bool {
        match self.state {
            State::Supported {
                is_binding_requested,
                ..
            } => is_binding_requested,
            _ => false,
        }
    }

    /// Returns the tag that reports the binding, if the leader has requested it and `message` is a
    /// response to that leader.
    pub(super) fn take_binding_report(&mut self, message: &Message) -> Option<LivenessTag> {
        let State::Supported {
            leader_id,
            binding: Some(binding),
            is_binding_requested: is_requested @ true,
        } = &mut self.state
        else {
            return None;
        };

        let is_response = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        if !is_response || message.to != *leader_id || message.term != binding.term {
            return None;
        }

        *is_requested = false;
        Some(LivenessTag::Bound(binding.support))
    }

    pub(super) fn tick(&mut self) {
        if let State::Timed { ticks_left, .. } = &mut self.state {
            *ticks_left = ticks_left.saturating_sub(1);
        }
    }

    /// Returns whether the last leader ran on this incarnation of a store, and no time-based guard
    /// protects it.
    pub(super) fn rests_only_on(&self, store_id: u64, incarnation: u64) -> bool {
        self.store_id == store_id && self.incarnation == incarnation && !self.has_ticks_left()
    }

    /// Returns the store and the incarnation of a leader that relies on support, but has never had
    /// any from this store.
    pub(super) fn unsupported_leader(&self, facts: &Facts<'_>) -> Option<(u64, u64)> {
        let is_unbound = matches!(self.state, State::Supported { binding: None, .. });
        if !is_unbound || self.incarnation == 0 {
            return None;
        }

        let support = facts.liveness?.support_for(self.store_id, self.incarnation);
        support
            .is_none()
            .then_some((self.store_id, self.incarnation))
    }

    /// Returns whether the notice that a peer has stopped leading `term` frees this follower.
    pub(super) fn is_released_by(&self, from: &metapb::Peer, term: u64) -> bool {
        let is_term_over = self.binding().is_some_and(|binding| binding.term <= term);

        is_term_over && self.leader_id() == Some(from.get_id())
    }

    pub(super) fn request_probe(&mut self) {
        if let Some(binding) = self.binding_mut() {
            binding.needs_probe = true;
        }
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.binding().is_some_and(|binding| binding.needs_probe)
    }

    /// Returns the requested probe, which asks the leader whether it still leads.
    pub(super) fn take_probe(&mut self, facts: &Facts<'_>) -> Option<RaftMessage> {
        let binding = self.binding_mut().filter(|binding| binding.needs_probe)?;
        binding.needs_probe = false;
        let tag = LivenessTag::LeaderProbe(binding.term);

        // The leader may have been removed from the region, which could be why it is silent.
        let mut leader = metapb::Peer::default();
        leader.set_id(self.leader_id()?);
        leader.set_store_id(self.store_id);

        Some(tagged_message(facts.region, facts.me, &leader, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, TERM, grant_support, liveness, peer, second};

    fn message(kind: MessageType, from: u64, term: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.from = from;
        message.term = term;
        message
    }

    fn vote_request(from: u64) -> Message {
        message(MessageType::MsgRequestVote, from, TERM + 1)
    }

    #[test]
    fn time_based_guard_drops_vote_requests_for_one_election_timeout() {
        let fixture = Fixture::new();
        let facts = fixture.follower();
        let mut guard = VoteGuard::default();
        guard.acknowledge(&facts, &peer(2), None);

        let mut transfer_vote = vote_request(3);
        transfer_vote.context = raft::CAMPAIGN_TRANSFER.into();
        assert_eq!(guard.check(&facts, &transfer_vote), Verdict::Pass);

        for _ in 0..facts.config.election_ticks {
            assert_eq!(guard.check(&facts, &vote_request(3)), Verdict::Drop);
            guard.tick();
        }
        assert_eq!(guard.check(&facts, &vote_request(3)), Verdict::Pass);
    }

    #[test]
    fn support_binds_a_follower_until_it_expires_or_the_leader_steps_down() {
        let fixture = Fixture::new();
        let own_store = liveness(1);
        let support = grant_support(&own_store, &liveness(2), second(0));
        let facts = Facts {
            liveness: Some(&own_store),
            ..fixture.follower()
        };

        let mut guard = VoteGuard::default();
        guard.acknowledge(&facts, &peer(2), Some(LivenessTag::RequestsBinding(2)));

        // The binding is reported once.
        let mut response = message(MessageType::MsgHeartbeatResponse, 1, TERM);
        response.to = 2;
        let report = guard.take_binding_report(&response);
        assert_eq!(report, Some(LivenessTag::Bound(support)));
        assert_eq!(guard.take_binding_report(&response), None);

        // Neither an untagged message of the same term nor time ends the binding.
        guard.acknowledge(&facts, &peer(2), None);
        (0..100).for_each(|_| guard.tick());
        assert_eq!(guard.check(&facts, &vote_request(3)), Verdict::Drop);
        assert_eq!(guard.take_probe(&facts).unwrap().get_to_peer(), &peer(2));
        assert!(!guard.needs_probe());

        assert!(guard.is_released_by(&peer(2), TERM));
        assert!(!guard.is_released_by(&peer(2), TERM - 1));
        assert!(!guard.is_released_by(&peer(3), TERM));
        assert_eq!(guard.check(&facts, &vote_request(2)), Verdict::ClearAndPass);

        own_store.expire(second(5));
        assert_eq!(guard.check(&facts, &vote_request(3)), Verdict::ClearAndPass);
    }
}
