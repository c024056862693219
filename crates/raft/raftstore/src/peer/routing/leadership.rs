//! Routes what begins and ends a leadership: campaigns, transfers, step-downs and the vote guard.

use kvproto_messages::eraftpb::Message;
use kvproto_messages::metapb;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::command::Rejection;
use crate::output::{Event, Output};
use crate::peer::transfer::Renewal;
use crate::peer::{Flow, OutgoingSnapshot, Peer, VoteGuard, transfer};

impl<L: RaftLog> Peer<L> {
    /// Campaigns at once. Used for a single-peer region, and for a new region whose parent is led
    /// by this store.
    pub fn campaign(&mut self) {
        if !self.is_bound() && self.can_campaign() {
            self.group.campaign();
        }
    }

    /// Returns whether raft-rs can start an election now. It reads all unapplied entries at once.
    pub(super) fn can_campaign(&self) -> bool {
        !self.is_quarantined()
            && !self.role.is_fenced()
            && !self.merge_source.is_frozen()
            && !self.has_given_up_log()
            && !self.is_apply_blocked()
            && self.group.is_log_ready_for_election()
    }

    /// Returns whether this peer could become leader: it is a voter and has no snapshot pending.
    pub(crate) fn can_lead(&self) -> bool {
        self.group.is_promotable()
            && self.incoming_region().is_none()
            && !self.is_quarantined()
            && !self.has_given_up_log()
    }

    /// Starts a leader transfer to `peer_id`. `Ok` does not mean that it succeeds: the caller must
    /// check which peer leads. A transfer to the leader itself begins a new term, if it needs one.
    pub fn transfer_leader(&mut self, peer_id: u64) -> Result<(), Rejection> {
        if self.is_leader() && peer_id == self.me().get_id() && self.due_renewal().is_some() {
            self.group.renew_term();
            return Ok(());
        }

        transfer::check(&self.group.facts(), &self.membership, peer_id)?;

        self.group.transfer_leader(peer_id);
        Ok(())
    }

    fn due_renewal(&self) -> Option<Renewal> {
        let facts = self.group.facts();

        transfer::due_renewal(&facts, &self.lease, &self.proposals, &self.membership)
            .filter(|_| self.can_campaign() && self.can_lead())
    }

    pub(super) fn begin_due_renewal(&mut self) {
        // The reads that wait right now would not tell: clients that alternate between reads and
        // writes move in step on a paused store, and every tick may fall on their writes.
        let have_reads_waited = self.leader_reads.take_has_asked_quorum();

        let Some(renewal) = self.due_renewal() else {
            return;
        };

        if renewal == Renewal::IfReadsWait && !have_reads_waited {
            return;
        }

        let facts = self.group.facts();
        let hook = facts.meta.and_then(|meta| meta.hooks.term_renewal.as_ref());

        match (renewal, hook) {
            (Renewal::AfterLocks | Renewal::IfReadsWait, Some(hook)) => {
                hook(facts.region_id(), facts.peer_id());
            }
            _ => self.group.renew_term(),
        }
    }

    /// Campaigns on the leader's `MsgTimeoutNow`, at once or when apply has caught up.
    pub(super) fn accept_transfer(&mut self, timeout_now: Message) {
        self.group.step(timeout_now.clone());
        self.role.defer_transfer(&self.group.facts(), timeout_now);
    }

    /// Campaigns for a transfer that has waited for apply.
    pub(super) fn resume_transfer(&mut self) {
        if let Some(timeout_now) = self.role.take_deferred_transfer(&self.group.facts())
            && self.can_campaign()
        {
            self.accept_transfer(timeout_now);
        }
    }

    /// Aborts the pending transfer at once if the transferee's store has gone silent.
    pub(crate) fn abort_transfer_to_silent_store(&mut self) {
        let facts = self.group.facts();

        if facts
            .transferee
            .is_some_and(|transferee| facts.is_on_silent_store(transferee))
        {
            self.group.abort_transfer();
        }
    }

    /// Steps down because no quorum is reachable, and abandons the proposals of this and earlier
    /// terms. Returns whether the peer was the leader.
    pub(crate) fn step_down(&mut self, now: Instant) -> bool {
        if self.is_quarantined() || self.is_restoring() {
            return false;
        }

        let has_led = self.is_leader();
        if has_led {
            self.group.step_down();
        }

        // The lease ends first: the next holder of a proposal's latches must not read here before
        // the proposal's outcome is settled.
        self.lease.end();
        self.proposals.abandon();
        self.end_range_change(now);
        has_led
    }

    pub(super) fn role_changed(&mut self, output: &mut Output) {
        let facts = self.group.facts();
        let led_term = self.role.update(&facts);
        self.membership.forget_silence();
        self.membership.count_pending_peers(&facts);

        if let Some(term) = led_term {
            self.lease.release_followers(&facts, term, output);
        }
        if led_term.is_some() || !facts.is_leader() {
            self.end_leader_work();
        }
        if self.is_leader() {
            self.vote_guard = VoteGuard::default();
            self.lease.begin_term(&self.group.facts());
            self.group.election_won();
        }
        self.report_role(output);
    }

    pub(super) fn report_role(&self, output: &mut Output) {
        output.events.push(Event::Role {
            region_id: self.region().get_id(),
            term: self.term(),
            leads: self.is_leader(),
        });
    }

    /// Ends everything that belongs to a term in which this peer was leader.
    pub(super) fn end_leader_work(&mut self) {
        self.lease.end();
        self.flow = Flow::default();
        self.membership.forget_stalls();
        *self.group.outgoing_snapshot() = OutgoingSnapshot::default();

        let error = self.group.facts().not_leader();
        self.leader_reads.reject_all(&error);
        self.abort_consistency_check(&error);
    }

    /// Frees the followers of a leader that has been removed or quarantined.
    pub(super) fn release_followers(&mut self, output: &mut Output) {
        if let Some(term) = self.role.take_led_term() {
            let facts = self.group.facts();
            self.lease.release_followers(&facts, term, output);
        }
    }

    /// Ends the lease as soon as raft-rs has ended the leader's term. The next round would be too
    /// late: a peer skips rounds while apply is stuck, but releases followers that probe it.
    pub(super) fn end_lease_if_deposed(&mut self) {
        fail::fail_point!("raftstore_lease_ends_in_next_round", |_| ());

        if self.role.is_deposed(&self.group.facts()) {
            self.lease.end();
        }
    }

    pub(crate) fn keep_lease(&mut self, now: Instant) {
        self.lease.renew_if_singleton(&self.group.facts(), now);
    }

    /// Returns whether support still forbids this peer to help elect another leader. Clears the
    /// guard if the support has expired.
    pub(super) fn is_bound(&mut self) -> bool {
        if self.vote_guard.has_lost_support(&self.group.facts()) {
            self.clear_vote_guard();
        }
        self.vote_guard.is_bound()
    }

    pub(super) fn clear_vote_guard(&mut self) {
        self.vote_guard.clear();
        self.group.expire_election_timer();
    }

    /// Returns whether this peer is the leader, or has acknowledged one since its guard was last
    /// cleared.
    pub(crate) fn has_leader(&self) -> bool {
        self.is_leader() || self.vote_guard.has_leader()
    }

    /// Handles the withdrawal of support from an incarnation of another store. Returns whether the
    /// region's leader was on that store and no other leader is known.
    pub(crate) fn loses_leader_on(&mut self, (store_id, incarnation): (u64, u64)) -> bool {
        // A follower that never reported a binding is free as well: its leader relies only on
        // support.
        let is_free = !self.is_leader()
            && self.vote_guard.rests_only_on(store_id, incarnation)
            && !self.is_bound();

        if is_free {
            self.clear_vote_guard();
        }
        is_free
    }

    /// Clears the guard for a leader whose store has no support, and returns that store's id and
    /// incarnation. If that store failed, no support would expire to signal it: this store may have
    /// just started and received the leader's Raft messages before any liveness heartbeat.
    pub(crate) fn drop_unsupported_leader(&mut self) -> Option<(u64, u64)> {
        let store = self.vote_guard.unsupported_leader(&self.group.facts())?;

        self.loses_leader_on(store).then_some(store)
    }

    /// Handles the notice that the leader of `term` has stepped down. Returns whether this follower
    /// was bound to it.
    pub(crate) fn release(&mut self, from: &metapb::Peer, term: u64) -> bool {
        let is_released = self.vote_guard.is_released_by(from, term);

        if is_released {
            self.clear_vote_guard();
        }
        is_released
    }

    /// Takes over the guard of the peer that this one replaces. That peer may have just
    /// acknowledged a leader, whose lease must stay protected.
    pub(crate) fn inherit_vote_guard(&mut self, replaced: &Self) {
        self.vote_guard = replaced.vote_guard;

        let facts = replaced.group.facts();
        if facts.knows_leader() && facts.term >= self.term() {
            self.group.become_follower(facts.term, facts.leader_id);
        }
    }
}
