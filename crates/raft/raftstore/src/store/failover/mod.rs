//! Failover: how a store reacts when other stores fail and return.
//!
//! It follows the changes in store liveness. Followers whose leader has failed elect a new one
//! (`elections`), leaders whose support has changed broadcast a Raft heartbeat, and leaders without
//! a reachable quorum step down (`step_down`). Without store liveness, nothing here has an effect.

mod backoff;
mod elections;
mod neighbors;
mod step_down;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fail::fail_point;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::{Liveness, SupportChanges};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::peer_table::is_receiver;
use super::{PeerTable, Shard};
use crate::peer::{LivenessTag, Peer, tagged_message};
pub(super) use elections::Cause;
use elections::Elections;
use neighbors::Neighbors;
use step_down::Partition;

/// The delay between the campaigns of two peers, and the minimum between two campaigns of one peer.
pub(super) const TURN: Duration = Duration::from_millis(150);

/// The regions that campaign, or broadcast a Raft heartbeat, in one step. All regions of a large
/// store at once would overflow the message queues.
const STEP_REGIONS: usize = 512;

/// The pause after a step that has reached that limit.
const STEP_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Failover {
    shard: Shard,
    liveness: Option<Arc<Liveness>>,
    neighbors: Neighbors,
    partition: Partition,
    elections: Elections,
    /// The leaders that must broadcast a Raft heartbeat after a change in support.
    to_announce: BTreeSet<u64>,
    /// The earliest time of the next step.
    next_step: Instant,
}

impl Failover {
    pub(super) fn new(shard: &Shard, now: Instant) -> Self {
        Failover {
            shard: shard.clone(),
            liveness: None,
            neighbors: Neighbors::default(),
            partition: Partition::default(),
            elections: Elections::new(shard),
            to_announce: BTreeSet::new(),
            next_step: now,
        }
    }

    pub(super) fn enable(&mut self, liveness: &Arc<Liveness>, now: Instant) {
        self.liveness = Some(liveness.clone());
        self.shard.meta().liveness.get_or_init(|| liveness.clone());

        self.request_support(now);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.liveness.is_some()
    }

    /// Takes over the peers that were loaded before [`enable`](Self::enable).
    ///
    /// Leaders on other stores see that this store is back and soon send Raft heartbeats. If a
    /// region has no leader, no other store may notice: all stores may have started together.
    pub(super) fn adopt(&mut self, peers: &mut PeerTable<impl RaftLog>, votes_from: Instant) {
        if let Some(liveness) = &self.liveness {
            for peer in peers.iter_mut() {
                peer.enable_liveness(liveness);
            }
        }

        for region_id in peers.region_ids() {
            self.schedule_election(region_id, Cause::NoLeader, peers, votes_from + TURN * 2);
        }
    }

    pub(super) fn add(&mut self, peer: &mut Peer<impl RaftLog>) {
        if let Some(liveness) = &self.liveness {
            peer.enable_liveness(liveness);
        }

        self.neighbors.update(peer.region());
    }

    pub(super) fn region_changed(&mut self, region: &Region) {
        self.neighbors.update(region);
    }

    pub(super) fn forget(&mut self, region_id: u64) {
        self.neighbors.forget(region_id);
    }

    /// Returns whether [`request_support`](Self::request_support) cannot wait for a tick: a leader
    /// whose store requests no support is considered failed.
    pub(super) fn has_new_neighbor(&self) -> bool {
        self.neighbors.has_new_store()
    }

    /// Requests support from the stores that share regions with this one.
    pub(super) fn request_support(&mut self, now: Instant) {
        let Some(liveness) = &self.liveness else {
            return;
        };
        let Some(new_stores) = self.neighbors.choose_targets() else {
            return;
        };

        let targets = self.neighbors.targets().clone();
        self.shard
            .meta()
            .request_support(self.shard.index(), targets, liveness);

        for store_id in new_stores {
            if store_id != self.shard.store_id() {
                self.partition.await_first_response(store_id, now);
            }
        }
    }

    /// Handles the changes in support since the last call. Returns whether the caller should take
    /// the next [`step`](Self::step).
    pub(super) fn handle_changes(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        now: Instant,
    ) -> bool {
        let Some(liveness) = &self.liveness else {
            return false;
        };

        let changes = self
            .shard
            .meta()
            .take_support_changes(self.shard.index(), liveness);
        fail_point!("raftstore_store_failure_ignored", |_| false);
        self.partition
            .handle_changes(&changes.changed, liveness, now);

        let slow_stores: BTreeSet<u64> = changes
            .given_up
            .iter()
            .map(|(store_id, _)| *store_id)
            .filter(|store_id| !liveness.patience_with(*store_id, now).is_zero())
            .collect();

        let leaderless = self.notify_peers(&changes, &slow_stores, peers);
        for failed in &changes.given_up {
            let (store_id, _) = failed;
            let regions = leaderless
                .iter()
                .filter(|(_, leader)| leader == failed)
                .count();

            tracing::info!(
                store_id,
                shard = self.shard.index(),
                regions,
                "support withdrawn from silent store; its regions will elect new leaders"
            );
        }

        for (region_id, incarnation) in leaderless {
            self.schedule_election(region_id, Cause::StoreFailed(incarnation), peers, now);
        }

        self.elections.reschedule(&changes, now);
        true
    }

    /// Returns the regions that have lost their leader, each with the incarnation of its store.
    /// This store is patient with `slow_stores`.
    fn notify_peers(
        &mut self,
        changes: &SupportChanges,
        slow_stores: &BTreeSet<u64>,
        peers: &mut PeerTable<impl RaftLog>,
    ) -> Vec<(u64, Incarnation)> {
        let mut stores = changes.changed.clone();
        stores.extend(changes.given_up.iter().map(|(store_id, _)| *store_id));

        let mut regions = self.neighbors.regions_on(&stores);
        if !changes.given_up.is_empty() {
            // A peer that is behind may follow a leader that its metadata does not list.
            regions.extend(peers.ticking());
        }

        let mut leaderless = Vec::new();
        for region_id in regions {
            let Some(peer) = peers.get_mut(region_id) else {
                continue;
            };
            peer.abort_transfer_to_silent_store();

            let awaits_election = !peer.has_leader() && self.elections.is_pending(region_id);

            let mut failed = changes.given_up.iter().copied();
            if let Some(incarnation) = failed.find(|store| peer.loses_leader_on(*store)) {
                // The support for a slow store comes and goes. Only a message from a leader may
                // restart the wait for an election, or that wait would never end.
                let (store_id, _) = incarnation;
                let keeps_waiting = awaits_election && slow_stores.contains(&store_id);

                if !keeps_waiting {
                    leaderless.push((region_id, incarnation));
                }
            }

            // Followers that were bound by the old support must report their new binding.
            let mut members = peer.region().get_peers().iter();
            if peer.is_leader()
                && members.any(|member| changes.changed.contains(&member.get_store_id()))
            {
                self.to_announce.insert(region_id);
            }
        }
        leaderless
    }

    /// Handles the liveness tag of an extra message, and returns the response to it.
    pub(super) fn receive_tag(
        &mut self,
        message: &RaftMessage,
        peers: &mut PeerTable<impl RaftLog>,
        now: Instant,
    ) -> Option<RaftMessage> {
        let region_id = message.get_region_id();
        let sender = message.get_from_peer();
        let receiver = peers
            .get_mut(region_id)
            .filter(|peer| is_receiver(peer, message));

        match LivenessTag::from_bytes(message.get_extra_ctx())? {
            LivenessTag::LeaderProbe(term) => {
                if receiver.is_some_and(|peer| peer.is_leader() && peer.term() >= term) {
                    peers.wake(region_id)?.broadcast_heartbeat();
                    return None;
                }

                let mut region = Region::default();
                region.set_id(region_id);
                region.set_region_epoch(message.get_region_epoch().clone());

                let tag = LivenessTag::Released(term);
                Some(tagged_message(&region, message.get_to_peer(), sender, tag))
            }
            LivenessTag::Released(term) => {
                if receiver?.release(sender, term) {
                    // The old leader has most likely seen its successor, whose messages will arrive
                    // here soon.
                    let cause = Cause::SteppedDown(sender.get_store_id());
                    self.schedule_election(region_id, cause, peers, now + TURN * 2);
                }
                None
            }
            _ => None,
        }
    }

    /// Schedules an election for a region without a leader. Its peers campaign from `from` on.
    pub(super) fn schedule_election(
        &mut self,
        region_id: u64,
        cause: Cause,
        peers: &mut PeerTable<impl RaftLog>,
        from: Instant,
    ) {
        if let Some(liveness) = &self.liveness
            && let Some(peer) = peers.wake(region_id)
        {
            self.elections.schedule(peer, cause, liveness, from);
        }
    }

    /// Returns whether the local peer still leaves the election to another peer.
    pub(super) fn defers_campaign(&self, region_id: u64, now: Instant) -> bool {
        self.liveness
            .as_ref()
            .is_some_and(|liveness| self.elections.defers(region_id, liveness, now))
    }

    /// Returns whether the region of `peer` has no leader, but is about to elect one.
    pub(super) fn expects_leader(&self, peer: &Peer<impl RaftLog>) -> bool {
        self.elections.is_pending(peer.region().get_id())
            && !peer.has_leader()
            && !peer.is_quarantined()
            && !self.partition.leaves_no_quorum(peer.region())
    }

    pub(super) fn record_round_time(&mut self, time: Duration, now: Instant) {
        self.elections.record_round_time(time, now);
    }

    pub(super) fn round_time(&self, now: Instant) -> Duration {
        self.elections.round_time(now)
    }

    /// Returns when [`step`](Self::step) has work next.
    pub(super) fn next_step(&self) -> Option<Instant> {
        let next_step = if self.to_announce.is_empty() {
            let next_check = self.elections.next_check();
            next_check.map(|check| check.max(self.next_step))
        } else {
            Some(self.next_step)
        };

        next_step.into_iter().chain(self.partition.next_end()).min()
    }

    /// Makes partitioned leaders step down, and the peers campaign whose turn has come.
    pub(super) fn step(&mut self, peers: &mut PeerTable<impl RaftLog>, now: Instant) {
        let Some(liveness) = self.liveness.clone() else {
            return;
        };

        // The other stores may be down rather than partitioned, and then only the former leader has
        // all entries.
        for region_id in self
            .partition
            .step_down(&self.neighbors, peers, &liveness, now)
        {
            let cause = Cause::SteppedDown(self.shard.store_id());
            self.schedule_election(region_id, cause, peers, now);
        }

        if now < self.next_step {
            return;
        }

        for _ in 0..STEP_REGIONS {
            if let Some(region_id) = self.to_announce.pop_first() {
                if let Some(leader) = peers.wake(region_id) {
                    leader.broadcast_heartbeat();
                }
            } else if !self
                .elections
                .check_next(peers, &self.partition, &liveness, now)
            {
                return;
            }
        }
        self.next_step = now + STEP_INTERVAL;
    }

    pub(super) fn check_invariants(&self) {
        self.elections.check_invariants();
    }
}

/// A store's id, and the number that tells its runs apart.
type Incarnation = (u64, u64);
