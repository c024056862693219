//! Step-down in a network partition: a store that has lost support redirects the clients of the
//! regions whose quorum it cannot reach.
//!
//! The other stores have elected new leaders by then. Raft's check quorum would take one or two
//! election timeouts, and meanwhile every request here would wait for the partition to heal. Safety
//! does not depend on this: the leases have already expired.
//!
//! Support also lapses when stores are only slow. Nobody elects a new leader then, so the grace
//! period of such a store goes on, and a partition is left to check quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fail::fail_point;
use kvproto_messages::metapb::Region;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Neighbors;
use crate::members;
use crate::store::PeerTable;

/// Support that returns within this time fails no request. After it, redirected clients find the
/// new leader.
const GRACE: Duration = Duration::from_millis(500);
/// A store's first response takes longer: its address must be resolved and a connection opened.
const FIRST_GRACE: Duration = Duration::from_millis(1_500);

/// The stores whose support this store lacks.
#[derive(Default)]
pub(super) struct Partition {
    /// Those still in their grace period, with its end.
    in_grace: BTreeMap<u64, Instant>,
    /// Those whose grace period has ended.
    unreachable: BTreeSet<u64>,
}

impl Partition {
    /// Handles stores whose support has a new generation or has expired.
    pub(super) fn handle_changes(
        &mut self,
        changed: &BTreeSet<u64>,
        liveness: &Liveness,
        now: Instant,
    ) {
        let missing = liveness.missing_supporters();
        for store_id in changed {
            self.unreachable.remove(store_id);
            match missing.contains(store_id) {
                true => self.in_grace.insert(*store_id, now + GRACE),
                false => self.in_grace.remove(store_id),
            };
        }
    }

    /// Starts the grace period of a new heartbeat target. If it never responds, no support change
    /// will be reported for it.
    pub(super) fn await_first_response(&mut self, store_id: u64, now: Instant) {
        self.unreachable.remove(&store_id);
        self.in_grace.insert(store_id, now + FIRST_GRACE);
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.in_grace.values().min().copied()
    }

    /// Returns whether the reachable voters of the region are too few for a quorum.
    pub(super) fn leaves_no_quorum(&self, region: &Region) -> bool {
        let is_unreachable = |id: &&u64| {
            members::by_id(region, **id)
                .is_some_and(|it| self.unreachable.contains(&it.get_store_id()))
        };
        !self.unreachable.is_empty()
            && members::voters(region).iter().any(|set| {
                let lost = set.iter().filter(is_unreachable).count();
                lost > 0 && lost * 2 >= set.len()
            })
    }

    fn extend_grace_of_slow_stores(&mut self, liveness: &Liveness, now: Instant) {
        for (store_id, end) in &mut self.in_grace {
            if *end <= now && liveness.may_be_slow(*store_id, now) {
                *end = now + GRACE;
            }
        }
    }

    /// When a grace period ends, makes the leaders without a reachable quorum step down. Returns
    /// their regions.
    pub(super) fn step_down(
        &mut self,
        neighbors: &Neighbors,
        peers: &mut PeerTable<impl RaftLog>,
        liveness: &Liveness,
        now: Instant,
    ) -> Vec<u64> {
        self.extend_grace_of_slow_stores(liveness, now);

        if self.next_end().is_none_or(|end| now < end) {
            return Vec::new();
        }

        self.in_grace.retain(|_, end| now < *end);
        fail_point!("raftstore_partitioned_leader_stays", |_| Vec::new());

        self.unreachable = liveness.missing_supporters();
        self.unreachable
            .retain(|store_id| !self.in_grace.contains_key(store_id));

        let mut regions = Vec::new();
        for region_id in neighbors.regions_on(&self.unreachable) {
            if let Some(peer) = peers.get_mut(region_id)
                && self.leaves_no_quorum(peer.region())
                && peer.step_down(now)
            {
                regions.push(region_id);
            }
        }

        if !regions.is_empty() {
            tracing::warn!(
                stores = ?self.unreachable,
                regions = regions.len(),
                "leaders stepped down because these stores do not respond; check that they are running and reachable"
            );
        }
        regions
    }
}
