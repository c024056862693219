//! The operations of a Raft group that can change its role: messages, ticks, campaigns, transfers.
//!
//! Each of them ends by overriding the randomized election timeout. raft-rs draws that from the
//! system's randomness whenever the role changes, and a run would not be reproducible.

use std::time::Duration;

use kvproto_messages::eraftpb::{Message, MessageType};
use kvproto_messages::metapb::PeerRole;
use raft::StateRole;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::RaftGroup;
use crate::members;
use crate::peer::mix;

impl<L: RaftLog> RaftGroup<L> {
    /// Passes a validated message to raft-rs.
    pub(in crate::peer) fn step(&mut self, message: Message) {
        self.yield_to_other_pre_candidate(&message);

        // An error means that the message is useless: it is stale or from an unknown peer.
        let _ = self.node.step(message);
        self.set_election_timeout();
    }

    /// Gives up this peer's pre-vote if `message` is the pre-vote request of a better candidate for
    /// the same term. Otherwise each would grant the other's request, and they would split the
    /// vote.
    fn yield_to_other_pre_candidate(&mut self, message: &Message) {
        let raft = &mut self.node.raft;
        let is_rival = message.get_msg_type() == MessageType::MsgRequestPreVote
            && raft.state == StateRole::PreCandidate
            && message.term == raft.term + 1;
        if !is_rival {
            return;
        }

        let log = &raft.raft_log;
        let own_rank = (log.last_term(), log.last_index(), raft.id);
        let rival_rank = (message.log_term, message.index, message.from);
        if rival_rank > own_rank {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Returns whether the next tick would start an election.
    pub(in crate::peer) fn is_election_due(&self) -> bool {
        let raft = &self.node.raft;

        !self.is_leader() && raft.election_elapsed + 1 >= raft.randomized_election_timeout()
    }

    /// Returns whether the next tick would end the election timeout, but `extension` has not passed
    /// yet. At that end a leader checks its quorum, and any other peer campaigns.
    ///
    /// Only a wait for the fsyncs of other peers is extended. A follower whose leader is silent
    /// campaigns on time: that leader may be dead, and the pre-vote fails if it is not.
    ///
    /// No lease depends on either: a leader's lease expires by its own clock, and a later campaign
    /// only keeps a follower's promise for longer.
    pub(in crate::peer) fn extends_election_timeout(
        &mut self,
        extension: Duration,
        now: Instant,
    ) -> bool {
        let raft = &self.node.raft;
        let ticks_min = raft.election_timeout();
        let ticks = match raft.state {
            StateRole::Leader => ticks_min,
            _ => raft.randomized_election_timeout(),
        };

        let is_due = raft.election_elapsed + 1 >= ticks;
        let extended_since = self.timeout_extended_since.take().unwrap_or(now);
        if !is_due || !self.awaits_fsyncs() {
            return false;
        }

        // The extension is randomized like the timeout, so that the candidates stay apart.
        let extension = extension.mul_f64(ticks as f64 / ticks_min as f64);
        if now >= extended_since + extension {
            return false;
        }

        self.timeout_extended_since = Some(extended_since);
        true
    }

    /// Returns whether this peer waits for messages that other peers send only after an fsync.
    fn awaits_fsyncs(&self) -> bool {
        let raft = &self.node.raft;

        match raft.state {
            // Heartbeat responses queue behind the followers' log writes, and a vote is persisted
            // before it is sent.
            StateRole::Leader | StateRole::Candidate => true,
            StateRole::PreCandidate => false,
            // It has voted in an election that is still running.
            StateRole::Follower => {
                raft.vote != raft::INVALID_ID && raft.leader_id == raft::INVALID_ID
            }
        }
    }

    /// Keeps the next tick of this leader from checking its quorum. The one after it would.
    pub(in crate::peer) fn postpone_check_quorum(&mut self) {
        let raft = &mut self.node.raft;

        raft.election_elapsed = raft.election_elapsed.saturating_sub(1);
    }

    pub(in crate::peer) fn tick(&mut self) {
        let raft = &self.node.raft;
        let has_timed_out = raft.election_elapsed + 1 >= raft.randomized_election_timeout();

        if self.node.tick() && has_timed_out && !self.is_leader() {
            self.elections += 1;
        }
        self.set_election_timeout();
    }

    /// A sole voter becomes leader at once, and raft-rs requires that its whole log is persisted.
    pub(in crate::peer) fn is_log_ready_for_election(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let needs_other_votes = || {
            let mut voters = members::voters(self.apply.region()).into_iter().flatten();
            voters.any(|voter| voter != self.me.get_id())
        };

        log.persisted == log.last_index() || needs_other_votes()
    }

    pub(in crate::peer) fn campaign(&mut self) {
        // raft-rs does not let a learner or a leader campaign; neither case needs handling.
        let _ = self.node.campaign();
        self.set_election_timeout();
    }

    pub(in crate::peer) fn election_won(&mut self) {
        self.elections = 0;
        self.set_election_timeout();
    }

    /// Makes this leader campaign for a new term, as if it transferred the leadership to itself.
    /// The followers vote at once, which is safe only if the lease has ended or is not relied on.
    pub(in crate::peer) fn renew_term(&mut self) {
        assert!(self.is_leader(), "only a leader renews its term");
        self.step_down();

        let mut timeout_now = Message::default();
        timeout_now.set_msg_type(MessageType::MsgTimeoutNow);
        timeout_now.term = self.node.raft.term;

        // A follower accepts this message from any peer.
        let _ = self.node.raft.step(timeout_now);
        self.set_election_timeout();
    }

    /// Becomes a follower without a leader, in the same term.
    pub(in crate::peer) fn step_down(&mut self) {
        self.become_follower(self.node.raft.term, raft::INVALID_ID);
    }

    /// Steps down if an earlier leader's conf change has made this leader a learner, which raft-rs
    /// does not do. Returns whether it has.
    pub(in crate::peer) fn step_down_if_demoted(&mut self) -> bool {
        let is_demoted = self.is_leader() && self.me.get_role() == PeerRole::Learner;

        if is_demoted {
            // The next leader must know that the change is committed.
            self.broadcast_heartbeat();
            self.step_down();
        }
        is_demoted
    }

    pub(in crate::peer) fn become_follower(&mut self, term: u64, leader_id: u64) {
        assert!(term >= self.node.raft.term, "the term goes back to {term}");

        self.node.raft.become_follower(term, leader_id);
        self.set_election_timeout();
    }

    /// Lets a follower vote. raft-rs ignores vote requests until the minimum election timeout has
    /// elapsed since the last message of a leader.
    pub(in crate::peer) fn expire_election_timer(&mut self) {
        if !self.is_leader() {
            let raft = &mut self.node.raft;
            raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
        }
    }

    /// Returns whether the configuration of raft-rs lets this peer become leader.
    pub(in crate::peer) fn is_promotable(&self) -> bool {
        members::stays_voter(&self.me) && self.node.raft.promotable()
    }

    pub(in crate::peer) fn transfer_leader(&mut self, peer_id: u64) {
        self.node.transfer_leader(peer_id);
    }

    pub(in crate::peer) fn abort_transfer(&mut self) {
        self.node.raft.abort_leader_transfer();
    }

    /// Derives the election timeout from the seed and the peer's history.
    pub(super) fn set_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let history = [
            self.me.get_id(),
            raft.term,
            raft.state as u64,
            self.elections,
        ];
        let drawn = history.iter().fold(self.context.seed, |drawn, part| {
            mix(drawn ^ part.wrapping_add(1))
        });

        let ticks_min = self.context.config.election_ticks;
        let extra_ticks = (drawn % ticks_min as u64) as usize;
        raft.set_randomized_election_timeout(ticks_min + extra_ticks);
    }
}
