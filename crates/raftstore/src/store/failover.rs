//! Failover: how a store reacts when other stores fail and return.
//!
//! When a store loses its support, all regions that it led need a new leader, and all their
//! followers notice at the same time. If they all campaigned, they would split the vote. So they
//! campaign one after another, in an order that each can compute and that differs between regions.
//! They start only when a quorum has withdrawn its support, because no candidate could win earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use fail::fail_point;
use keys::SHORT_VOTE_GUARD_KEY;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Liveness, SUPPORT_DURATION_MAX};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::election_backoff::{Backoff, RoundTime};
use super::step_down::Partition;
use crate::peer::{LivenessTag, mix, tagged_message};
use crate::{Result, members};

/// The delay between the campaigns of two peers, and the minimum between two campaigns of one peer.
pub(super) const TURN: Duration = Duration::from_millis(150);

/// When to recheck a region whose quorum has not withdrawn support from the leader yet. A support
/// change triggers an earlier check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A region that has no leader, as far as this store knows.
#[derive(Debug)]
struct PendingElection {
    /// The store id and incarnation of the former leader. `None` if the leader itself reported that
    /// it stepped down.
    former_leader: Option<(u64, u64)>,
    /// The earliest time at which the local peer campaigns.
    turn: Instant,
    /// The time of the next check.
    next: Instant,
    backoff: Backoff,
}

/// The store's state for liveness-driven elections and step-down.
#[derive(Default)]
pub(super) struct Failover {
    pub(super) liveness: Option<Arc<Liveness>>,
    pub(super) partition: Partition,
    pending_elections: BTreeMap<u64, PendingElection>,
    round_time: RoundTime,
    /// Until when a local peer may still have a time-based vote guard.
    timed_guard_until: Option<Instant>,
    /// Whether [`keys::SHORT_VOTE_GUARD_KEY`] is persisted.
    has_short_guard_marker: bool,
    /// Peers were added or removed since the heartbeat targets were chosen.
    peers_changed: bool,
    /// The stores that had peers of the local regions at that time, including this one.
    known_stores: BTreeSet<u64>,
    /// A peer is on a store outside that set. This cannot wait for a tick: a leader whose store
    /// requests no support is considered failed.
    pub(super) has_new_store: bool,
}

impl Failover {
    /// Records that a region was added to this store, or that its peers may have changed.
    pub(super) fn note_peers(&mut self, region: &Region) {
        self.peers_changed = true;
        let mut stores = region.get_peers().iter().map(|it| it.get_store_id());
        self.has_new_store |= stores.any(|it| !self.known_stores.contains(&it));
    }

    /// Returns whether the region had no leader at the last check.
    pub(super) fn has_pending_election(&self, region_id: u64) -> bool {
        self.pending_elections.contains_key(&region_id)
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Enables support-based leases, hibernation and failover, driven by `liveness`. Must be called
    /// before any other work, with the time at which the store was opened.
    pub fn enable_liveness(&mut self, liveness: &Arc<Liveness>, opened: Instant) -> Result<()> {
        self.failover.liveness = Some(liveness.clone());
        self.failover.peers_changed = true;
        self.update_heartbeat_targets(opened);
        self.failover.has_short_guard_marker =
            self.engine.get(Cf::Raft, SHORT_VOTE_GUARD_KEY)?.is_some();
        if self.is_restarted {
            // Support from before the restart can outlast a short election timeout.
            let support_ends = opened + SUPPORT_DURATION_MAX;
            self.votes_from = match self.failover.has_short_guard_marker {
                true => support_ends,
                false => support_ends.max(self.votes_from),
            };
        }
        self.failover.timed_guard_until = Some(self.votes_from);
        for peer in self.peers.values_mut() {
            peer.enable_liveness(liveness);
        }
        // Leaders on other stores see that this store is back and soon send Raft heartbeats. If a
        // region has no leader, no other store may notice: all stores may have started together.
        let from = self.votes_from + TURN * 2;
        let regions: Vec<_> = self.peers.keys().copied().collect();
        for region_id in regions {
            self.schedule_election(region_id, 0, None, from);
        }
        Ok(())
    }

    /// Prepares for a message from a leader with a time-based lease. Its vote guard outlasts the
    /// short wait after a restart, so the marker for that wait must be deleted durably first.
    /// Returns `false` if the disk is full.
    pub(super) fn allow_timed_guard(&mut self, now: Instant) -> Result<bool> {
        if self.failover.has_short_guard_marker {
            let mut batch = self.engine.write_batch();
            batch.delete(Cf::Raft, SHORT_VOTE_GUARD_KEY);
            match self.engine.write(batch, &WriteOptions::SYNCED) {
                Err(engine_traits::Error::NoSpace(_)) => return Ok(false),
                written => written?,
            }
            self.failover.has_short_guard_marker = false;
        }
        let config = &self.context.config;
        let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
        // Ticks may be late.
        let until = now + config.tick_interval.saturating_mul(ticks).saturating_mul(2);
        self.failover.timed_guard_until = self.failover.timed_guard_until.max(Some(until));
        Ok(true)
    }

    /// Persists the marker that no vote guard on this store outlasts liveness support.
    pub(super) fn mark_short_guards(&mut self, now: Instant) -> Result<()> {
        let is_over = self
            .failover
            .timed_guard_until
            .is_some_and(|until| until <= now);
        if self.failover.liveness.is_none() || self.failover.has_short_guard_marker || !is_over {
            return Ok(());
        }
        let mut batch = self.engine.write_batch();
        batch.put(Cf::Raft, SHORT_VOTE_GUARD_KEY, b"1");
        match self.engine.write(batch, &WriteOptions::SYNCED) {
            // The next call retries.
            Err(engine_traits::Error::NoSpace(_)) => return Ok(()),
            written => written?,
        }
        self.failover.has_short_guard_marker = true;
        Ok(())
    }

    /// Handles the changes in support that `liveness` has recorded since the last call.
    pub fn handle_liveness_changes(&mut self, now: Instant) {
        let Some(liveness) = &self.failover.liveness else {
            return;
        };
        let changes = liveness.take_changes();
        fail_point!("raftstore_death_unnoticed", |_| ());
        self.failover
            .partition
            .handle_changes(&changes.changed, liveness, now);
        let mut left = Vec::new();
        for (region_id, peer) in &mut self.peers {
            peer.abort_transfer_to_silent_store();
            let failed = changes
                .given_up
                .iter()
                .find(|it| peer.loses_leader_on(**it));
            if let Some(incarnation) = failed {
                left.push((*region_id, *incarnation));
            }
            let members = peer.region().get_peers().iter();
            let is_concerned = |store_id| changes.changed.contains(&store_id);
            if peer.is_leader() && members.map(|it| it.get_store_id()).any(is_concerned) {
                // Followers that were bound by the old support must report their new binding.
                peer.broadcast_heartbeat();
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
        }
        for (store_id, incarnation) in &changes.given_up {
            let regions = left
                .iter()
                .filter(|(_, from)| from == &(*store_id, *incarnation));
            let regions = regions.count();
            tracing::info!(
                store_id,
                regions,
                "support withdrawn from silent store; its regions will elect new leaders"
            );
        }
        for (region_id, incarnation) in left {
            self.schedule_election(region_id, incarnation.0, Some(incarnation), now);
        }
        let own = self.context.store_id;
        let has_changed = !changes.changed.is_empty() || !changes.given_up.is_empty();
        for (region_id, election) in &mut self.failover.pending_elections {
            if !election.backoff.has_campaigned() {
                election.next = election.turn;
            } else if has_changed {
                // The reason for the failed campaigns may be gone.
                election.backoff.shorten();
                election.next = election.next.min(now + jitter(own, *region_id, now, TURN));
            }
        }
        self.run_pending_elections(now);
    }

    /// Schedules an election for a region whose leader on `store_id` is gone, or that has had no
    /// leader yet. Its peers campaign from `from` on.
    pub(super) fn schedule_election(
        &mut self,
        region_id: u64,
        store_id: u64,
        former_leader: Option<(u64, u64)>,
        from: Instant,
    ) {
        if self.failover.liveness.is_none() {
            return;
        }
        let own = self.context.store_id;
        let Some(peer) = self.wake(region_id) else {
            return;
        };
        let rank = rank(peer.region(), own, store_id);
        let turn = from + TURN * rank;
        let election = PendingElection {
            former_leader,
            turn,
            next: turn,
            backoff: Backoff::new(peer.term()),
        };
        self.failover.pending_elections.insert(region_id, election);
    }

    /// Records how long a [`run`](Self::run) that ended at `now` took. On a store with a slow disk,
    /// a pending election gets more time before a peer campaigns again.
    pub fn record_round_time(&mut self, time: Duration, now: Instant) {
        self.failover.round_time.record(time, now);
    }

    /// Returns when [`run_pending_elections`](Self::run_pending_elections) has work next.
    pub fn next_election_check(&self) -> Option<Instant> {
        let next = self.failover.pending_elections.values().map(|it| it.next);
        let next = next.chain(self.failover.partition.next_end());
        next.chain(self.held.next_end()).min()
    }

    /// Makes the peers campaign whose turn has come, makes partitioned leaders step down, and
    /// releases held requests.
    pub fn run_pending_elections(&mut self, now: Instant) {
        let Some(liveness) = self.failover.liveness.clone() else {
            return;
        };
        self.step_down_without_quorum(&liveness, now);
        let own = self.context.store_id;
        let mut pending_elections = std::mem::take(&mut self.failover.pending_elections);
        pending_elections.retain(|region_id, election| {
            if election.next > now {
                return true;
            }
            let Some(peer) = self.peers.get_mut(region_id) else {
                return false;
            };
            if peer.is_unready_leader() {
                // The leader's first entry or its response may be lost, which would go unnoticed
                // until the next Raft heartbeat.
                peer.broadcast_heartbeat();
                self.awake.insert(*region_id);
                election.next = now + TURN + jitter(own, *region_id, now, TURN);
                return true;
            }
            if peer.has_leader() {
                return false;
            }
            let round_time = self.failover.round_time.get(now);
            if let Some(end) = election.backoff.pause(peer.term(), round_time, now) {
                election.next = end + jitter(own, *region_id, now, TURN);
                return true;
            }
            let has_withdrawn = |id: &u64| {
                let member = members::by_id(peer.region(), *id);
                let store_id = member.map(|it| it.get_store_id());
                election.former_leader.is_none_or(|incarnation| {
                    store_id.is_some_and(|it| liveness.has_withdrawn_support(it, incarnation))
                })
            };
            let sets = members::voters(peer.region());
            let mut sets = sets.iter();
            if !sets.all(|set| set.iter().filter(|id| has_withdrawn(id)).count() * 2 > set.len()) {
                election.next = now + RECHECK_INTERVAL;
                return true;
            }
            if peer.can_lead() {
                peer.campaign();
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
            if self.failover.partition.leaves_no_quorum(peer.region()) {
                // The campaign most likely reached no other store. A support change triggers
                // another one at once.
                election.backoff = Backoff::new(peer.term());
                election.next = now + RECHECK_INTERVAL;
                return true;
            }
            let interval = election.backoff.campaigned();
            election.next = now + interval + jitter(own, *region_id, now, interval);
            true
        });
        self.failover.pending_elections = pending_elections;
        self.release_held(now);
    }

    /// Handles the liveness tag of an extra message.
    pub(super) fn receive_tag(&mut self, message: &RaftMessage, now: Instant) {
        let region_id = message.get_region_id();
        let (from, to) = (message.get_from_peer(), message.get_to_peer());
        let tag = LivenessTag::from_bytes(message.get_extra_ctx());
        match tag {
            Some(LivenessTag::LeaderProbe(term)) => {
                let peer = self.peers.get(&region_id);
                if peer.is_some_and(|it| it.me().get_id() == to.get_id() && it.leads_since(term)) {
                    self.wake(region_id)
                        .into_iter()
                        .for_each(|it| it.broadcast_heartbeat());
                    return;
                }
                let mut region = Region::default();
                region.set_id(region_id);
                region.set_region_epoch(message.get_region_epoch().clone());
                let released = tagged_message(&region, to, from, LivenessTag::Released(term));
                self.output.messages.push(released);
            }
            Some(LivenessTag::Released(term)) => {
                let peer = self.peers.get_mut(&region_id);
                let peer = peer.filter(|it| it.me().get_id() == to.get_id());
                if peer.is_some_and(|it| it.release(from, term)) {
                    // The old leader has most likely seen its successor, whose messages will arrive
                    // here soon.
                    self.schedule_election(region_id, from.get_store_id(), None, now + TURN * 2);
                }
            }
            _ => {}
        }
    }

    /// Requests support from the stores that share regions with this one.
    pub(super) fn update_heartbeat_targets(&mut self, now: Instant) {
        self.failover.has_new_store = false;
        if !std::mem::take(&mut self.failover.peers_changed) {
            return;
        }
        if let Some(liveness) = &self.failover.liveness {
            let members = self.peers.values().flat_map(|it| it.region().get_peers());
            let stores: BTreeSet<_> = members.map(|it| it.get_store_id()).collect();
            let is_other = |store_id: &&u64| **store_id != self.context.store_id;
            liveness
                .request_support_from(&stores.iter().filter(is_other).copied().collect::<Vec<_>>());
            for new in stores
                .difference(&self.failover.known_stores)
                .filter(is_other)
            {
                self.failover.partition.await_first_response(*new, now);
            }
            self.failover.known_stores = stores;
        }
    }
}

/// Returns a pseudo-random delay below `max`, so that colliding candidates do not collide again.
fn jitter(store_id: u64, region_id: u64, now: Instant, max: Duration) -> Duration {
    let drawn = mix(mix(store_id) ^ region_id ^ now.as_nanos());
    Duration::from_millis(drawn % max.as_millis() as u64)
}

/// Returns how many peers campaign before the one on `store_id`, after the leader on store `left`
/// is gone.
fn rank(region: &Region, store_id: u64, left: u64) -> u32 {
    let place = |store_id: u64| mix(region.get_id() ^ mix(store_id));
    let voters = members::voters(region).into_iter().flatten();
    let stores = voters.filter_map(|id| members::by_id(region, id));
    let stores: BTreeSet<_> = stores.map(|it| it.get_store_id()).collect();
    let before = stores
        .into_iter()
        .filter(|it| *it != left && place(*it) < place(store_id));
    u32::try_from(before.count()).unwrap_or(u32::MAX)
}
