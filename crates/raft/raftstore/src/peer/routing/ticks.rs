//! Routes a tick to the parts that count time.

use std::time::Duration;

use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::peer::membership::{ApplyProgress, QuorumPace};
use crate::peer::{Flow, Notice, Peer, hibernation};

impl<L: RaftLog> Peer<L> {
    /// Advances the peer by one tick.
    pub fn tick(&mut self, now: Instant) {
        self.tick_on_store(now, true, Duration::ZERO);
    }

    /// Like [`tick`](Self::tick), but an election timeout waits until the store `may_campaign`,
    /// and lasts longer by the `extension` of a slow store.
    pub(crate) fn tick_on_store(&mut self, now: Instant, may_campaign: bool, extension: Duration) {
        let facts = self.group.facts();
        self.merge_preparation.tick();
        self.merge_source.tick(&facts);
        self.merge_target.tick();

        if self.is_quarantined() {
            if self.quarantine.tick(facts.config) {
                self.notify_known_peers(Notice::Quarantined);
            }
            return;
        }

        self.follower_reads.tick(&facts);
        match self.unapplied.lacks_sst() {
            true => self.request_snapshot(),
            // The ingest has met a full disk, and is tried again.
            false => self.unapplied.end_ingest_stall(),
        }

        if !self.is_stopped() {
            self.tick_apply(now);
            self.tick_raft(now, may_campaign, extension);
        }
    }

    fn tick_apply(&mut self, now: Instant) {
        let facts = self.group.facts();

        match self.unapplied.tick(&facts, self.membership.quorum_pace()) {
            ApplyProgress::Normal => {}
            ApplyProgress::Lags => {
                let notice = Notice::ApplyLag(facts.applied.index);
                self.outbox.notify_leader(&facts, notice);
            }
            ApplyProgress::LeaderIsStuck => drop(self.step_down(now)),
        }
    }

    fn tick_raft(&mut self, now: Instant, may_campaign: bool, extension: Duration) {
        self.role.add_leaderless_ticks(1);
        self.vote_guard.tick();

        // A follower that is bound by support does not campaign, and needs no Raft heartbeats.
        if !self.is_leader() && self.is_bound() {
            if self.role.doubts_leader(&self.group.facts()) {
                self.vote_guard.request_probe();
            }
            return;
        }

        if self.group.extends_election_timeout(extension, now) {
            if !self.is_leader() {
                // A peer that has not stalled campaigns on time, and must get this one's vote.
                self.group.expire_election_timer();
                return;
            }

            // The leader goes on ticking, because it must send its heartbeats.
            self.group.postpone_check_quorum();
        } else if self.is_leader() && self.membership.quorum_pace() == QuorumPace::Slow {
            self.group.postpone_check_quorum();
        }

        if self.group.is_election_due() && !(may_campaign && self.can_campaign()) {
            // Such a peer never campaigns, so another one must get its vote.
            if self.has_given_up_log() {
                self.group.expire_election_timer();
            }
            return;
        }

        self.group.tick();
        self.end_lease_if_deposed();
        if self.is_leader() {
            self.tick_leader(now);
        }
    }

    fn tick_leader(&mut self, now: Instant) {
        self.role.leader_seen();

        // The transferee may still win if `MsgTimeoutNow` arrives late. That is safe, because the
        // lease has ended.
        if self.role.tick_transfer(&self.group.facts()) {
            self.group.abort_transfer();
        }

        let facts = self.group.facts();
        self.lease.try_switch_to_support(&facts);
        self.lease.renew_if_singleton(&facts, now);
        self.membership.tick_silence(&facts);
        self.flow.tick(&facts);
        self.tick_followers(now);

        let facts = self.group.facts();
        let outbox = &mut self.outbox;
        self.consistency.tick(&facts, &self.membership, outbox);
        self.finish_check_if_complete(now);
        self.begin_due_renewal();
    }

    fn tick_followers(&mut self, now: Instant) {
        let facts = self.group.facts();
        let mut snapshot = self.group.outgoing_snapshot();

        // A leader with corrupt data cannot fill a new replica, and the stuck one may be the last
        // that has those keys intact.
        if self.corrupt_data.is_reported_by(facts.peer_id(), now) {
            self.membership.tick_without_stalls(&facts);
        } else {
            let is_waiting = |id| self.flow.is_queued(id) || snapshot.is_pending_for(&facts, id);
            for stuck in self.membership.tick_stalls(&facts, is_waiting) {
                self.outbox.notify(&facts, stuck, Notice::Stuck);
            }
        }

        self.outbox
            .push_all(snapshot.tick(&facts, &self.membership));
    }

    /// Returns whether the peer has been without a leader long enough to send a stale peer check
    /// now.
    pub(crate) fn misses_leader(&self) -> bool {
        let config = &self.group.context().config;

        !self.is_quarantined() && !self.is_restoring() && self.role.is_stale_peer_check_due(config)
    }

    /// Counts a tick and returns whether the peer can hibernate until the next request or message.
    pub(crate) fn tick_hibernation(&mut self) -> bool {
        if !self.hibernation.tick(&self.group.facts()) || !self.can_hibernate() {
            return false;
        }

        self.group.shrink();
        self.proposals.shrink();
        self.log_writes.shrink();
        self.flow = Flow::default();
        true
    }

    fn can_hibernate(&mut self) -> bool {
        let has_work = self.is_in_merge() || !self.follower_reads.is_empty();
        if has_work || self.is_paused() || self.is_writing_log() {
            return false;
        }

        let facts = self.group.facts();
        if !facts.is_leader() {
            return facts.knows_leader() && self.is_bound();
        }

        self.leader_reads.is_empty()
            && !self.consistency.is_checking()
            && hibernation::can_leader_hibernate(&facts, &self.lease, &self.membership)
    }

    /// Checks on a peer that has hibernated for `ticks`. Otherwise a fault that affects only this
    /// region would go unnoticed.
    pub(crate) fn check_hibernated(&mut self, ticks: usize) {
        let facts = self.group.facts();
        self.membership.add_hibernation(&facts, ticks);

        // After a few such checks without a message from the leader, a follower probes it.
        self.role
            .add_leaderless_ticks(facts.config.missing_leader_ticks / 2);
        self.group.broadcast_heartbeat();
    }
}
