//! Failover: how a store reacts when other stores fail and return.
//!
//! When a store loses its support, all regions that it led need a new leader, and all their
//! followers notice at the same time. If they all campaigned, they would split the vote. So they
//! campaign one after another, in an order that each can compute and that differs between regions.
//! The stores that the placement rules prefer as leaders come first. They start only when a quorum
//! has withdrawn its support, because no candidate could win earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use fail::fail_point;
use keys::SHORT_VOTE_GUARD_KEY;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::{Liveness, SUPPORT_DURATION_MAX};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::election_backoff::{Backoff, RoundTime};
use super::step_down::Partition;
use crate::peer::{LivenessTag, Peer, mix, tagged_message};
use crate::{Config, Result, members};

/// The delay between the campaigns of two peers, and the minimum between two campaigns of one peer.
pub(super) const TURN: Duration = Duration::from_millis(150);

/// When to recheck a region whose quorum has not withdrawn support from the leader yet. A support
/// change triggers an earlier check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The regions that campaign, or broadcast a Raft heartbeat, in one step. All regions of a large
/// store at once would overflow the message queues.
const STEP_REGIONS: usize = 512;

/// The pause after a step that has reached that limit.
const STEP_INTERVAL: Duration = Duration::from_millis(10);

/// A region that has no leader, as far as this store knows.
#[derive(Debug)]
struct PendingElection {
    /// The store id and incarnation of the former leader. `None` if the leader itself reported that
    /// it stepped down.
    former_leader: Option<(u64, u64)>,
    /// The earliest time at which the local peer campaigns.
    turn: Instant,
    /// For a peer behind a preferred one: its turn, counted from the withdrawal of a quorum. Stores
    /// notice a failure at different times, and none can win before that withdrawal.
    wait_after_quorum: Option<Duration>,
    /// Until then the election timeout does not make the local peer campaign out of turn. Its timer
    /// was expired when it lost its leader, so the next tick could.
    defers_until: Instant,
    /// The time of the next check.
    next: Instant,
    backoff: Backoff,
}

/// The store's state for liveness-driven elections and step-down.
pub(super) struct Failover {
    pub(super) liveness: Option<Arc<Liveness>>,
    pub(super) partition: Partition,
    /// This store does not vote before this time: it has forgotten which leaders it acknowledged
    /// before its restart.
    pub(super) votes_from: Instant,
    /// The store had a Raft log when it was opened, so it may have acknowledged a leader before.
    is_restarted: bool,
    pending_elections: BTreeMap<u64, PendingElection>,
    /// The time of the next check of each pending election, with its region.
    checks: BTreeSet<(Instant, u64)>,
    /// The leaders that must broadcast a Raft heartbeat after a change in support.
    to_announce: BTreeSet<u64>,
    /// The earliest time of the next step.
    next_step: Instant,
    round_time: RoundTime,
    /// The local regions, by the stores of their peers. No set is empty.
    regions_by_store: BTreeMap<u64, BTreeSet<u64>>,
    /// The stores that were chosen as heartbeat targets, including this one.
    known_stores: BTreeSet<u64>,
    /// A peer is on a store outside that set. This cannot wait for a tick: a leader whose store
    /// requests no support is considered failed.
    pub(super) has_new_store: bool,
}

impl Failover {
    pub(super) fn new(config: &Config, is_restarted: bool, now: Instant) -> Self {
        let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
        Failover {
            liveness: None,
            partition: Partition::default(),
            votes_from: now + config.tick_interval * if is_restarted { ticks } else { 0 },
            is_restarted,
            pending_elections: BTreeMap::new(),
            checks: BTreeSet::new(),
            to_announce: BTreeSet::new(),
            next_step: now,
            round_time: RoundTime::default(),
            regions_by_store: BTreeMap::new(),
            known_stores: BTreeSet::new(),
            has_new_store: false,
        }
    }

    /// Returns whether the local peer still leaves the election to another peer.
    pub(super) fn defers(&self, region_id: u64, now: Instant) -> bool {
        let election = self.pending_elections.get(&region_id);
        election.is_some_and(|election| now < election.defers_until)
    }

    /// Records that a region was added to this store, or that its peers may have changed.
    pub(super) fn note_peers(&mut self, region: &Region) {
        self.forget_peers(region.get_id());
        for store_id in region.get_peers().iter().map(|it| it.get_store_id()) {
            let regions = self.regions_by_store.entry(store_id).or_default();
            regions.insert(region.get_id());
            self.has_new_store |= !self.known_stores.contains(&store_id);
        }
    }

    pub(super) fn forget_peers(&mut self, region_id: u64) {
        self.regions_by_store.retain(|_, regions| {
            regions.remove(&region_id);
            !regions.is_empty()
        });
    }

    /// Returns the local regions that have a peer on one of `stores`.
    pub(super) fn regions_on(&self, stores: &BTreeSet<u64>) -> BTreeSet<u64> {
        let regions = stores.iter().filter_map(|id| self.regions_by_store.get(id));
        regions.flatten().copied().collect()
    }

    fn set_election(&mut self, region_id: u64, election: PendingElection) {
        let next = election.next;
        if let Some(before) = self.pending_elections.insert(region_id, election) {
            self.checks.remove(&(before.next, region_id));
        }
        self.checks.insert((next, region_id));
    }

    /// Removes and returns the election whose check is most overdue.
    fn take_due_election(&mut self, now: Instant) -> Option<(u64, PendingElection)> {
        let (next, region_id) = *self.checks.first().filter(|(next, _)| *next <= now)?;
        self.checks.remove(&(next, region_id));
        self.pending_elections.remove_entry(&region_id)
    }

    pub(super) fn check_invariants(&self) {
        let elections = self.pending_elections.iter();
        let checks = elections.map(|(region_id, election)| (election.next, *region_id));
        assert_eq!(checks.collect::<BTreeSet<_>>(), self.checks);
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
        self.meta.liveness.get_or_init(|| liveness.clone());
        self.update_heartbeat_targets(opened);
        let mut marker = self.meta.guard_marker.lock();
        marker.is_persisted = self.engine.get(Cf::Raft, SHORT_VOTE_GUARD_KEY)?.is_some();
        let failover = &mut self.failover;
        if failover.is_restarted {
            // Support from before the restart can outlast a short election timeout.
            let support_ends = opened + SUPPORT_DURATION_MAX;
            failover.votes_from = match marker.is_persisted {
                true => support_ends,
                false => support_ends.max(failover.votes_from),
            };
        }
        marker.timed_guard_until = Some(failover.votes_from);
        drop(marker);
        for peer in self.peers.values_mut() {
            peer.enable_liveness(liveness);
        }
        // Leaders on other stores see that this store is back and soon send Raft heartbeats. If a
        // region has no leader, no other store may notice: all stores may have started together.
        let from = self.failover.votes_from + TURN * 2;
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
        let mut marker = self.meta.guard_marker.lock();
        if marker.is_persisted {
            let mut batch = self.engine.write_batch();
            batch.delete(Cf::Raft, SHORT_VOTE_GUARD_KEY);
            match self.engine.write(batch, &WriteOptions::SYNCED) {
                Err(engine_traits::Error::NoSpace(_)) => return Ok(false),
                written => written?,
            }
            marker.is_persisted = false;
        }
        let config = &self.context.config;
        let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
        // Ticks may be late.
        let until = now + config.tick_interval.saturating_mul(ticks).saturating_mul(2);
        marker.timed_guard_until = marker.timed_guard_until.max(Some(until));
        Ok(true)
    }

    /// Persists the marker that no vote guard on this store outlasts liveness support.
    pub(super) fn mark_short_guards(&mut self, now: Instant) -> Result<()> {
        let mut marker = self.meta.guard_marker.lock();
        let is_over = marker.timed_guard_until.is_some_and(|until| until <= now);
        if self.failover.liveness.is_none() || marker.is_persisted || !is_over {
            return Ok(());
        }
        let mut batch = self.engine.write_batch();
        batch.put(Cf::Raft, SHORT_VOTE_GUARD_KEY, b"1");

        // A lost marker only delays the first vote after a restart, which is not worth a flush.
        let options = match self.engine.wal_bypass() {
            Some(_) => WriteOptions::default(),
            None => WriteOptions::SYNCED,
        };
        match self.engine.write(batch, &options) {
            // The next call retries.
            Err(engine_traits::Error::NoSpace(_)) => return Ok(()),
            written => written?,
        }
        marker.is_persisted = true;
        Ok(())
    }

    /// Handles the changes in support that `liveness` has recorded since the last call.
    pub fn handle_liveness_changes(&mut self, now: Instant) {
        let Some(liveness) = &self.failover.liveness else {
            return;
        };
        let changes = self.meta.take_support_changes(self.shard, liveness);
        fail_point!("raftstore_store_failure_ignored", |_| ());
        self.failover
            .partition
            .handle_changes(&changes.changed, liveness, now);
        let mut left = Vec::new();
        let given_up = changes.given_up.iter().map(|(store_id, _)| *store_id);
        let stores: BTreeSet<u64> = given_up.chain(changes.changed.iter().copied()).collect();
        let mut concerned = self.failover.regions_on(&stores);
        if !changes.given_up.is_empty() {
            // A peer that is behind may follow a leader that its metadata does not list.
            concerned.extend(&self.ticking);
        }
        for region_id in &concerned {
            let Some(peer) = self.peers.get_mut(region_id) else {
                continue;
            };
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
                self.failover.to_announce.insert(*region_id);
            }
        }
        for (store_id, incarnation) in &changes.given_up {
            let regions = left
                .iter()
                .filter(|(_, from)| from == &(*store_id, *incarnation));
            let regions = regions.count();
            tracing::info!(
                store_id,
                shard = self.shard,
                regions,
                "support withdrawn from silent store; its regions will elect new leaders"
            );
        }
        for (region_id, incarnation) in left {
            self.schedule_election(region_id, incarnation.0, Some(incarnation), now);
        }
        let own = self.context.store_id;
        let has_changed = !changes.changed.is_empty() || !changes.given_up.is_empty();
        self.failover.checks.clear();
        for (region_id, election) in &mut self.failover.pending_elections {
            if !election.backoff.has_campaigned() {
                election.next = election.turn;
            } else if has_changed {
                // The reason for the failed campaigns may be gone.
                election.backoff.shorten();
                election.next = election.next.min(now + jitter(own, *region_id, now, TURN));
            }
            self.failover.checks.insert((election.next, *region_id));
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
        let Some(liveness) = self.failover.liveness.clone() else {
            return;
        };
        let (own, meta) = (self.context.store_id, self.meta.clone());
        let Some(peer) = self.wake(region_id) else {
            return;
        };
        let preference = meta.leader_preference(peer.region());
        let (rank, is_best) = rank(peer.region(), &preference, own, store_id);
        let wait = (TURN + network_time(peer.region(), &liveness)) * rank;
        let turn = if is_best { from + wait } else { from };
        let defers_until = match is_best {
            true => from,
            false => from + RECHECK_INTERVAL + wait,
        };

        let election = PendingElection {
            former_leader,
            turn,
            wait_after_quorum: (!is_best).then_some(wait),
            defers_until,
            next: turn,
            backoff: Backoff::new(peer.term()),
        };
        self.failover.set_election(region_id, election);
    }

    /// Records how long a [`run`](Self::run) that ended at `now` took. On a store with a slow disk,
    /// a pending election gets more time before a peer campaigns again.
    pub fn record_round_time(&mut self, time: Duration, now: Instant) {
        self.failover.round_time.record(time, now);
    }

    /// Returns the longest time that a round or a log write has taken in the last 10 s.
    pub fn recent_round_time(&self, now: Instant) -> Duration {
        self.failover.round_time.get(now)
    }

    /// Returns when [`run_pending_elections`](Self::run_pending_elections) has work next.
    pub fn next_election_check(&self) -> Option<Instant> {
        let failover = &self.failover;
        let step = match failover.to_announce.is_empty() {
            true => failover
                .checks
                .first()
                .map(|(next, _)| failover.next_step.max(*next)),
            false => Some(failover.next_step),
        };
        let next = step.into_iter().chain(failover.partition.next_end());
        next.chain(self.held.next_end()).min()
    }

    /// Makes the peers campaign whose turn has come, makes partitioned leaders step down, and
    /// releases held requests.
    pub fn run_pending_elections(&mut self, now: Instant) {
        if let Some(liveness) = self.failover.liveness.clone() {
            self.step_down_without_quorum(&liveness, now);
            if self.failover.next_step <= now {
                self.run_failover_step(&liveness, now);
            }
        }
        self.release_held(now);
    }

    fn run_failover_step(&mut self, liveness: &Liveness, now: Instant) {
        for _ in 0..STEP_REGIONS {
            if let Some(region_id) = self.failover.to_announce.pop_first() {
                self.wake(region_id)
                    .into_iter()
                    .for_each(Peer::broadcast_heartbeat);
            } else if let Some((region_id, mut election)) = self.failover.take_due_election(now) {
                if let Some(next) = self.check_election(region_id, &mut election, liveness, now) {
                    assert!(next > now, "an election is checked again at once");
                    self.failover
                        .set_election(region_id, PendingElection { next, ..election });
                }
            } else {
                return;
            }
        }
        self.failover.next_step = now + STEP_INTERVAL;
    }

    /// Makes a peer campaign if it can win. Returns the time of the next check, or `None` if the
    /// election is over.
    fn check_election(
        &mut self,
        region_id: u64,
        election: &mut PendingElection,
        liveness: &Liveness,
        now: Instant,
    ) -> Option<Instant> {
        let own = self.context.store_id;
        let peer = self.peers.get_mut(&region_id)?;

        // A leader serves once it has applied an entry of its term.
        let (_, applied_term) = peer.applied();
        if peer.is_leader() && applied_term != peer.term() {
            // The leader's first entry or its response may be lost, which would go unnoticed until
            // the next Raft heartbeat.
            peer.broadcast_heartbeat();
            self.awake.insert(region_id);
            return Some(now + TURN + jitter(own, region_id, now, TURN));
        }
        if peer.has_leader() || peer.is_quarantined() {
            return None;
        }
        let (round_time, network) = (
            self.failover.round_time.get(now),
            network_time(peer.region(), liveness),
        );
        if let Some(end) = election
            .backoff
            .pause(peer.term(), (round_time, network), now)
        {
            return Some(end + jitter(own, region_id, now, TURN + network / 3));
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
            return Some(now + RECHECK_INTERVAL);
        }
        if let Some(wait) = election.wait_after_quorum.take() {
            election.turn = now + wait;
            return Some(election.turn);
        }
        if peer.can_lead() {
            peer.campaign();
            self.awake.insert(region_id);
            self.ticking.insert(region_id);
        }
        if self.failover.partition.leaves_no_quorum(peer.region()) {
            // The campaign most likely reached no other store. A support change triggers another
            // one at once.
            election.backoff = Backoff::new(peer.term());
            return Some(now + RECHECK_INTERVAL);
        }
        let interval = election.backoff.campaigned();
        Some(now + network + interval + jitter(own, region_id, now, interval))
    }

    /// Handles the liveness tag of an extra message.
    pub(super) fn receive_tag(&mut self, message: &RaftMessage, now: Instant) {
        let region_id = message.get_region_id();
        let (from, to) = (message.get_from_peer(), message.get_to_peer());
        let tag = LivenessTag::from_bytes(message.get_extra_ctx());
        match tag {
            Some(LivenessTag::LeaderProbe(term)) => {
                let peer = self.peers.get(&region_id);
                let still_leads = peer.is_some_and(|peer| {
                    peer.me().get_id() == to.get_id() && peer.is_leader() && peer.term() >= term
                });
                if still_leads {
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
        let failover = &mut self.failover;
        let stores = failover.regions_by_store.keys();
        let Some(liveness) = failover.liveness.as_ref() else {
            return;
        };
        if stores.clone().eq(&failover.known_stores) {
            return;
        }
        let stores: BTreeSet<u64> = stores.copied().collect();
        self.meta
            .request_support(self.shard, stores.clone(), liveness);
        for new in stores.difference(&failover.known_stores) {
            if *new != self.context.store_id {
                failover.partition.await_first_response(*new, now);
            }
        }
        failover.known_stores = stores;
    }
}

/// Returns how long the messages of an election are in transit: a round trip each for the pre-vote,
/// the vote and the first append, to the farthest live store of the region.
fn network_time(region: &Region, liveness: &Liveness) -> Duration {
    let stores = region.get_peers().iter().map(|it| it.get_store_id());
    let live = stores.filter(|it| !liveness.is_silent(*it));
    live.map(|it| liveness.round_trip(it))
        .max()
        .unwrap_or_default()
        * 3
}

/// Returns a pseudo-random delay below `max`, so that colliding candidates do not collide again.
fn jitter(store_id: u64, region_id: u64, now: Instant, max: Duration) -> Duration {
    let drawn = mix(mix(store_id) ^ region_id ^ now.as_nanos());
    Duration::from_millis(drawn % max.as_millis() as u64)
}

/// Returns how many peers campaign before the one on `store_id`, after the leader on store `left`
/// is gone, and whether none of them is on a preferred store.
fn rank(region: &Region, preference: &[BTreeSet<u64>], store_id: u64, left: u64) -> (u32, bool) {
    let place = |store_id: u64| {
        let better = preference.iter().take_while(|it| !it.contains(&store_id));
        (better.count(), mix(region.get_id() ^ mix(store_id)))
    };
    let voters = members::voters(region).into_iter().flatten();
    let stores = voters.filter_map(|id| members::by_id(region, id));
    let stores: BTreeSet<_> = stores.map(|it| it.get_store_id()).collect();
    let before = stores
        .into_iter()
        .filter(|it| *it != left && place(*it) < place(store_id));
    let groups: Vec<usize> = before.map(|it| place(it).0).collect();
    let is_best = groups.iter().all(|it| *it == place(store_id).0);
    (u32::try_from(groups.len()).unwrap_or(u32::MAX), is_best)
}
