//! The vote guard of a follower, and the lease that the leader bases on it.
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

use std::collections::BTreeMap;
use std::sync::Arc;

use fail::fail_point;
use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb;
use kvproto::raft_serverpb::{ExtraMessageType, RaftMessage};
use liveness::{HeartbeatResponse, Liveness, Supporter};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::liveness_tag::LivenessTag;
use super::{Peer, extra_message, is_from_leader};
use crate::lease::LeaseBasis;
use crate::members;
use crate::output::Output;

/// The support that binds a follower to the leader of a term.
#[derive(Clone, Copy, Debug)]
struct Binding {
    term: u64,
    /// This store's support for the leader's store.
    support: HeartbeatResponse,
}

/// The restriction on a peer's votes that protects the lease of the leader it acknowledged last.
#[derive(Clone, Copy, Debug, Default)]
struct VoteGuard {
    leader_id: u64,
    /// The leader's store. It is kept when the guard is cleared.
    store_id: u64,
    /// The incarnation of that store, or 0 if the leader has not sent it.
    incarnation: u64,
    /// The remaining ticks of a time-based guard.
    ticks: usize,
    /// The support behind a support-based guard.
    binding: Option<Binding>,
    /// The leader has requested the binding.
    must_report_binding: bool,
    /// This peer or a candidate has lost contact with the leader, so the leader should be probed.
    needs_probe: bool,
}

/// The state behind the lease, on the leader and on its followers.
#[derive(Default)]
pub(super) struct Support {
    /// The store's liveness state, if store liveness is enabled.
    pub(super) liveness: Option<Arc<Liveness>>,
    guard: VoteGuard,
    supporters: Supporters,
}

/// The support that binds a leader's followers.
#[derive(Default)]
struct Supporters {
    /// The support, by the peer id of the bound follower.
    by: BTreeMap<u64, Supporter>,
    /// The lease basis must be rebuilt.
    has_changed: bool,
}

/// Returns whether a vote request results from a leader transfer. The old leader has ended its
/// lease by then.
pub(crate) fn is_transfer_vote(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVote
        && message.context == raft::CAMPAIGN_TRANSFER
}

/// The follower's side.
impl<L: RaftLog> Peer<L> {
    /// Returns whether a vote request must be dropped because a vote could break the leader's
    /// lease. Requests with a stale term pass, so that raft-rs can reject them.
    pub(super) fn breaks_vote_guard(&mut self, message: &Message) -> bool {
        let votes = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if !votes || message.term < self.term() || is_transfer_vote(message) {
            return false;
        }
        if self.support.guard.leader_id == message.from {
            // The former leader is campaigning, so it has stepped down. raft-rs would ignore it for
            // an election timeout after its last heartbeat. But a request for the current term may
            // be a delayed one from before its election.
            if self.support.liveness.is_some() && message.term > self.term() {
                self.clear_vote_guard();
            }
            return false;
        }
        let is_bound = self.is_bound();
        self.support.guard.needs_probe |= is_bound;
        self.support.guard.ticks > 0 || is_bound
    }

    /// Returns whether support still forbids this peer to help elect another leader. Clears the
    /// guard if the support has expired.
    pub(super) fn is_bound(&mut self) -> bool {
        let Some(binding) = self.support.guard.binding else {
            return false;
        };
        fail_point!("raftstore_bond_forgotten", |_| false);
        let liveness = self.support.liveness.as_ref();
        let kept = liveness
            .is_some_and(|it| it.still_supports(self.support.guard.store_id, binding.support));
        if !kept {
            self.clear_vote_guard();
        }
        kept
    }

    /// Clears the guard once the leader can no longer rely on it. Also expires the election timer,
    /// because raft-rs ignores vote requests while it remembers a recent leader.
    fn clear_vote_guard(&mut self) {
        self.support.guard = VoteGuard {
            store_id: self.support.guard.store_id,
            incarnation: self.support.guard.incarnation,
            ..VoteGuard::default()
        };
        if !self.is_leader() {
            let raft = &mut self.raft.raft;
            raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
        }
    }

    /// Handles the withdrawal of support from an incarnation of another store. Returns whether the
    /// region's leader was on that store and no other leader is known.
    pub(crate) fn loses_leader_on(&mut self, (store_id, incarnation): (u64, u64)) -> bool {
        let from = (self.support.guard.store_id, self.support.guard.incarnation);
        if self.is_leader() || from != (store_id, incarnation) {
            return false;
        }
        // A follower that never reported a binding is free as well: its leader relies only on
        // support.
        let is_free = self.support.guard.ticks == 0 && !self.is_bound();
        if is_free {
            self.clear_vote_guard();
        }
        is_free
    }

    /// Clears the guard for a leader whose store has no support, and returns that store's id and
    /// incarnation. If that store failed, no support would expire to signal it: this store may have
    /// just started and received the leader's Raft messages before any liveness heartbeat.
    pub(crate) fn drop_unsupported_leader(&mut self) -> Option<(u64, u64)> {
        let VoteGuard {
            store_id,
            incarnation,
            binding,
            ..
        } = self.support.guard;
        let is_unbound = self.has_leader() && incarnation != 0 && binding.is_none();
        let liveness = self.support.liveness.as_ref().filter(|_| is_unbound)?;
        let is_lost = liveness.support_for(store_id, incarnation).is_none()
            && self.loses_leader_on((store_id, incarnation));
        is_lost.then_some((store_id, incarnation))
    }

    /// Returns whether this peer is the leader, or has acknowledged one since its guard was last
    /// cleared.
    pub(crate) fn has_leader(&self) -> bool {
        self.is_leader() || self.support.guard.leader_id != raft::INVALID_ID
    }

    /// Sets the guard after raft-rs has accepted a message from the leader.
    pub(super) fn acknowledge_leader(&mut self, leader: &metapb::Peer, tag: Option<LivenessTag>) {
        let must_report_binding = matches!(tag, Some(LivenessTag::RequestsBinding(_)));
        self.support.guard = match (&self.support.liveness, tag) {
            (
                Some(liveness),
                Some(
                    LivenessTag::UsesSupport(incarnation)
                    | LivenessTag::RequestsBinding(incarnation),
                ),
            ) => {
                let store_id = leader.get_store_id();
                let support = liveness.support_for(store_id, incarnation);
                VoteGuard {
                    leader_id: leader.get_id(),
                    store_id,
                    incarnation,
                    ticks: 0,
                    binding: support.map(|support| Binding {
                        term: self.raft.raft.term,
                        support,
                    }),
                    must_report_binding: must_report_binding
                        || self.support.guard.must_report_binding,
                    needs_probe: false,
                }
            }
            // The leader of a term never returns to a time-based lease. It sent this message before
            // its switch to support, or its version does not tag snapshots.
            _ if self
                .support
                .guard
                .binding
                .is_some_and(|it| it.term == self.term()) =>
            {
                return;
            }
            _ => VoteGuard {
                leader_id: leader.get_id(),
                store_id: leader.get_store_id(),
                ticks: self.context.config.election_ticks,
                ..VoteGuard::default()
            },
        };
    }

    /// Handles the notice that the leader of `term` has stepped down. Returns whether this follower
    /// was bound to it.
    pub(crate) fn release(&mut self, from: &metapb::Peer, term: u64) -> bool {
        let binding = self.support.guard.binding;
        let is_over = binding.is_some_and(|binding| binding.term <= term);
        if is_over && self.support.guard.leader_id == from.get_id() {
            self.clear_vote_guard();
            return true;
        }
        false
    }

    /// Returns whether [`probe_leader`](Self::probe_leader) may have a message to send.
    pub(super) fn needs_leader_probe(&self) -> bool {
        self.support.guard.needs_probe
    }

    /// Returns a probe that asks the leader to which this follower is bound whether it still leads,
    /// if one is needed.
    pub(super) fn probe_leader(&mut self) -> Option<RaftMessage> {
        let needs_probe = std::mem::take(&mut self.support.guard.needs_probe);
        let binding = self.support.guard.binding.filter(|_| needs_probe)?;
        // The leader may have been removed from the region, which could be why it is silent.
        let mut leader = metapb::Peer::default();
        leader.set_id(self.support.guard.leader_id);
        leader.set_store_id(self.support.guard.store_id);
        let tag = LivenessTag::LeaderProbe(binding.term);
        Some(tagged_message(self.region(), &self.me, &leader, tag))
    }

    /// Takes over the guard of the peer that this one replaces. That peer may have just
    /// acknowledged a leader, whose lease must stay protected.
    pub(crate) fn inherit_vote_guard(&mut self, before: &Self) {
        self.support.guard = before.support.guard;
        let (term, leader) = (before.term(), before.raft.raft.leader_id);
        if leader != raft::INVALID_ID && term >= self.term() {
            self.raft.raft.become_follower(term, leader);
            self.set_election_timeout();
        }
    }

    /// Advances the guard by one tick. Returns whether the peer is bound by support: it then does
    /// not campaign and needs no Raft heartbeats.
    pub(super) fn tick_vote_guard(&mut self) -> bool {
        self.support.guard.ticks = self.support.guard.ticks.saturating_sub(1);
        if self.is_leader() || !self.is_bound() {
            return false;
        }
        // A higher term or a long silence may indicate a fault that affects only this region.
        self.support.guard.needs_probe |= self.raft.raft.leader_id == raft::INVALID_ID
            || self.role.leaderless > self.context.config.missing_leader_ticks;
        true
    }
}

/// The leader's side.
impl<L: RaftLog> Peer<L> {
    /// Returns whether the lease can be based on support: in each voter set, a quorum is on stores
    /// that are not known to lack store liveness.
    fn can_use_support(&self) -> bool {
        let Some(liveness) = &self.support.liveness else {
            return false;
        };
        let has_liveness = |id: &u64| {
            let member = members::by_id(self.region(), *id);
            member.is_some_and(|it| !liveness.lacks_liveness(it.get_store_id()))
        };
        let sets = members::voters(self.region());
        sets.iter()
            .all(|set| set.iter().filter(|id| has_liveness(id)).count() * 2 > set.len())
    }

    /// Resets the guard and the lease when this peer becomes leader in a new term.
    pub(super) fn begin_lease(&mut self) {
        self.support.guard = VoteGuard::default();
        self.support.supporters = Supporters {
            by: BTreeMap::new(),
            has_changed: true,
        };
        self.lease.begin_term(self.can_use_support());
    }

    /// Ends the lease as soon as raft-rs has ended the leader's term. The next round would be too
    /// late: a peer skips rounds while apply is stuck, but releases followers that probe it.
    pub(super) fn end_lease_if_deposed(&mut self) {
        fail_point!("raftstore_lease_ends_in_next_round", |_| ());
        let leads_in = self.is_leader().then(|| self.term());
        if self.role.led.is_some() && self.role.led != leads_in {
            self.lease.end();
        }
    }

    /// Switches a leader from a time-based to a support-based lease if that has become possible.
    pub(super) fn try_switch_to_support(&mut self) {
        if self.is_leader() && !self.lease.uses_support() && self.can_use_support() {
            self.lease.switch_to_support();
            self.support.supporters.has_changed = true;
        }
    }

    /// Records the support that a follower reports as binding it in this term.
    pub(super) fn record_supporter(&mut self, from: &metapb::Peer, support: HeartbeatResponse) {
        let liveness = self.support.liveness.as_ref();
        let supporter = liveness.and_then(|it| it.supporter(from.get_store_id(), support));
        if let Some(supporter) = supporter {
            self.support.supporters.by.insert(from.get_id(), supporter);
            self.support.supporters.has_changed = true;
        }
    }

    /// Marks the lease basis as stale after the peers or their support may have changed.
    pub(super) fn supporters_changed(&mut self) {
        self.support.supporters.has_changed = true;
    }

    /// Rebuilds the lease basis from the current supporters.
    pub(super) fn update_lease_basis(&mut self) {
        if !self.support.supporters.has_changed
            || !self.lease.uses_support()
            || !self.has_own_entry_applied()
        {
            return;
        }
        self.support.supporters.has_changed = false;
        let sets = members::voters(self.region()).into_iter().map(|set| {
            let own_vote = usize::from(set.contains(&self.me.get_id()));
            let supporters = set
                .iter()
                .filter_map(|id| self.support.supporters.by.get(id));
            (set.len() / 2 + 1 - own_vote, supporters.cloned().collect())
        });
        self.lease.set_basis(LeaseBasis(sets.collect()));
    }

    /// Returns whether a follower is bound by support, as far as this leader knows.
    pub(super) fn is_supported_by(&self, peer_id: u64) -> bool {
        let supporter = self.support.supporters.by.get(&peer_id);
        supporter.is_some_and(|supporter| !supporter.is_over())
    }

    /// Steps down because no quorum is reachable, and abandons the proposals of this and earlier
    /// terms. Returns whether the peer was the leader.
    pub(crate) fn step_down(&mut self, now: Instant) -> bool {
        if self.is_quarantined() || self.is_restoring() {
            return false;
        }
        let has_led = self.is_leader();
        if has_led {
            let term = self.term();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
            self.set_election_timeout();
        }
        // End the lease first: the next holder of a proposal's latches must not read here before
        // the proposal's outcome is settled.
        self.lease.end();
        self.proposals.abandon();
        self.release_held(now);
        has_led
    }

    /// Notifies all followers that this peer has stepped down: some may be bound without having
    /// reported it yet.
    pub(super) fn release_followers(&mut self, led: u64, output: &mut Output) {
        self.support.supporters.by.clear();
        if !self.lease.uses_support() {
            return;
        }
        let members = self.region().get_peers().iter();
        for member in members.filter(|it| it.get_id() != self.me.get_id()) {
            let released =
                tagged_message(self.region(), &self.me, member, LivenessTag::Released(led));
            output.messages.push(released);
        }
    }
}

/// Both sides.
impl<L: RaftLog> Peer<L> {
    /// Returns the tag to attach to a raft-rs message.
    pub(super) fn tag(&self, message: &Message) -> Option<LivenessTag> {
        match message.get_msg_type() {
            _ if is_from_leader(message) && self.lease.uses_support() => {
                let incarnation = self.support.liveness.as_ref()?.incarnation();
                let requests_binding = !self.is_supported_by(message.to);
                Some(if requests_binding {
                    LivenessTag::RequestsBinding(incarnation)
                } else {
                    LivenessTag::UsesSupport(incarnation)
                })
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if self.support.guard.must_report_binding
                    && message.to == self.support.guard.leader_id =>
            {
                let binding = self
                    .support
                    .guard
                    .binding
                    .filter(|it| it.term == message.term);
                binding.map(|binding| LivenessTag::Bound(binding.support))
            }
            _ => None,
        }
    }

    /// Records that the binding was reported, if `message` carries it.
    pub(super) fn tag_sent(&mut self, message: &RaftMessage) {
        if matches!(
            LivenessTag::from_bytes(message.get_extra_ctx()),
            Some(LivenessTag::Bound(_))
        ) {
            self.support.guard.must_report_binding = false;
        }
    }

    /// Returns whether this peer is a working leader in `term` or a later term.
    pub(crate) fn leads_since(&self, term: u64) -> bool {
        self.is_leader() && self.term() >= term
    }

    /// Broadcasts a Raft heartbeat if this peer is the leader.
    pub(crate) fn broadcast_heartbeat(&mut self) {
        self.raft.ping();
    }

    /// Attaches the store's liveness state.
    pub(crate) fn enable_liveness(&mut self, liveness: &Arc<Liveness>) {
        self.support.liveness = Some(liveness.clone());
    }
}

/// Builds an extra message that carries only a tag. A store that does not know tags sees a plain
/// `MsgRegionWakeUp`.
pub(crate) fn tagged_message(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
    tag: LivenessTag,
) -> RaftMessage {
    let mut message = extra_message(region, from, to, ExtraMessageType::MsgRegionWakeUp);
    message.set_extra_ctx(tag.to_bytes());
    message
}
