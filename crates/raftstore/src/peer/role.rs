//! The peer's Raft role over time: ticks, campaigns, and what a change of leadership resets.

use kv::region_error;
use kvproto::eraftpb::{Message, MessageType};
use raft::StateRole;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Flow, Peer, mix};
use crate::members;
use crate::output::{Event, Output};
use crate::snapshot::Outgoing;

#[derive(Default)]
pub(super) struct RoleState {
    /// The term in which this peer is leader, as last reported by `Event::Role`.
    pub(super) led: Option<u64>,
    /// The number of elections that this peer has started and lost.
    elections: u64,
    /// Ticks since the last message from a leader.
    pub(super) leaderless: usize,
    /// Ticks since the pending leader transfer began.
    pub(super) transfer_ticks: usize,
    /// An unsafe recovery has stopped the peer: see `recovery`.
    pub(super) is_fenced: bool,
}

impl<L: RaftLog> Peer<L> {
    /// Campaigns at once. Used for a single-peer region, and for a new region whose parent is led
    /// by this store.
    pub fn campaign(&mut self) {
        if self.is_bound() || !self.can_campaign() {
            return;
        }
        // raft-rs does not let a learner or a leader campaign; neither case needs handling.
        let _ = self.raft.campaign();
        self.set_election_timeout();
    }

    /// Gives up this peer's pre-vote if `message` is the pre-vote request of a better candidate for
    /// the same term. Otherwise each would grant the other's request, and they would split the
    /// vote.
    pub(super) fn yield_to_other_pre_candidate(&mut self, message: &Message) {
        let raft = &mut self.raft.raft;
        let is_rival = message.get_msg_type() == MessageType::MsgRequestPreVote
            && raft.state == StateRole::PreCandidate
            && message.term == raft.term + 1;
        let log = &raft.raft_log;
        let own = || (log.last_term(), log.last_index(), raft.id);
        if is_rival && (message.log_term, message.index, message.from) > own() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Returns whether raft-rs can start an election now. It reads all unapplied entries at once,
    /// and a sole voter becomes leader at once, for which its whole log must be persisted.
    pub(super) fn can_campaign(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        let wins_alone = || {
            let voters = members::voters(self.region()).into_iter();
            voters.flatten().all(|id| id == self.me.get_id())
        };
        !self.is_quarantined()
            && !self.role.is_fenced
            && !self.is_frozen()
            && !self.has_given_up_log()
            && !self.is_apply_blocked()
            && (log.persisted == log.last_index() || !wins_alone())
    }

    /// Advances the peer by one tick.
    pub fn tick(&mut self, now: Instant) {
        self.tick_on_store(now, true);
    }

    /// Like [`tick`](Self::tick), but an election timeout waits until the store `may_campaign`.
    pub(crate) fn tick_on_store(&mut self, now: Instant, may_campaign: bool) {
        self.tick_merge();
        if self.is_quarantined() {
            return self.tick_quarantine();
        }
        self.tick_follower_reads();
        self.tick_ingest();
        if self.is_restoring() || self.role.is_fenced || self.is_frozen() {
            return;
        }
        self.tick_apply_progress(now);
        self.role.leaderless += 1;
        if self.tick_vote_guard() {
            return;
        }
        let timed_out =
            self.raft.raft.election_elapsed + 1 >= self.raft.raft.randomized_election_timeout();
        if timed_out && !self.is_leader() && !(may_campaign && self.can_campaign()) {
            if self.has_given_up_log() {
                // raft-rs ignores vote requests until the minimum timeout has elapsed.
                let raft = &mut self.raft.raft;
                raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
            }
            return;
        }
        if self.raft.tick() && timed_out && !self.is_leader() {
            self.role.elections += 1;
        }
        self.end_lease_if_deposed();
        if self.is_leader() {
            self.role.leaderless = 0;
            self.limit_transfer();
            self.try_switch_to_support();
            self.keep_lease(now);
            self.membership.add_silence(self.apply.region());
            self.tick_flow();
            self.tick_follower_progress(now);
            self.tick_outgoing_snapshot();
            self.tick_consistency_check(now);
            self.renew_term_if_needed();
        }
        self.set_election_timeout();
    }

    /// Renews the lease of a single-voter region. No other peer can lead it, so it can serve reads
    /// even when it cannot commit.
    pub(crate) fn keep_lease(&mut self, now: Instant) {
        if self.raft.raft.prs().is_singleton() && self.has_own_entry_applied() {
            self.lease.renew(now);
        }
    }

    pub(super) fn role_changed(&mut self, output: &mut Output) {
        let leads = self.is_leader();
        let leads_in = leads.then(|| self.term());
        let before = std::mem::replace(&mut self.role.led, leads_in);
        self.membership.silence.clear();
        if let Some(led) = before {
            self.release_followers(led, output);
        }
        if before.is_some() || !leads {
            self.end_leader_work();
        }
        if leads {
            self.begin_lease();
            self.role.elections = 0;
        }
        self.membership.waiting = self.pending_peers().count();
        output.events.push(Event::Role {
            region_id: self.region().get_id(),
            term: self.term(),
            leads,
        });
    }

    /// Ends everything that belongs to a term in which this peer was leader.
    pub(super) fn end_leader_work(&mut self) {
        self.lease.end();
        self.flow = Flow::default();
        self.membership.stalls.forget_followers();
        *self.raft.mut_store().snapshot.get_mut() = Outgoing::default();
        let error = region_error::not_leader(self.region().get_id(), self.leader()).into();
        self.reads.reject_all(&error);
        self.abort_consistency_check(&error);
    }

    /// Overrides the randomized election timeout. raft-rs draws it from the system's randomness at
    /// times of its own choosing; this value derives from the seed and the peer's history, so that
    /// a run is reproducible.
    pub(super) fn set_election_timeout(&mut self) {
        let raft = &mut self.raft.raft;
        let parts = [
            self.me.get_id(),
            raft.term,
            raft.state as u64,
            self.role.elections,
        ];
        let drawn = parts.iter().fold(self.context.seed, |drawn, part| {
            mix(drawn ^ part.wrapping_add(1))
        });
        let least = self.context.config.election_ticks;
        raft.set_randomized_election_timeout(least + (drawn % least as u64) as usize);
    }
}
