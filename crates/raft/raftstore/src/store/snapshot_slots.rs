//! Limits the snapshots that a shard generates, keeps and sends at the same time.

use std::collections::{BTreeSet, VecDeque};

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;

use super::{PeerTable, Shard};
use crate::peer::Peer;

pub(super) struct SnapshotSlots {
    shard: Shard,
    /// The regions that wait for a slot, in the order of their requests.
    queue: VecDeque<u64>,
    queued: BTreeSet<u64>,
    holders: BTreeSet<u64>,
    /// The numbers of outgoing and incoming snapshots that the store statistics have.
    reported: (usize, usize),
}

impl SnapshotSlots {
    pub(super) fn new(shard: &Shard) -> Self {
        SnapshotSlots {
            shard: shard.clone(),
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            holders: BTreeSet::new(),
            reported: (0, 0),
        }
    }

    pub(super) fn enqueue(&mut self, region_id: u64) {
        if self.queued.insert(region_id) {
            self.queue.push_back(region_id);
        }
    }

    /// Gives the free slots to the regions that have waited longest.
    pub(super) fn admit(&mut self, peers: &mut PeerTable<impl RaftLog>, engine: &impl KvEngine) {
        self.holders
            .retain(|region_id| peers.get(*region_id).is_some_and(Peer::holds_snapshot_slot));

        while self.holders.len() < self.shard.snapshots_max()
            && let Some(region_id) = self.queue.pop_front()
        {
            self.queued.remove(&region_id);

            let peer = peers.get_mut(region_id);
            let Some(peer) = peer.filter(|peer| peer.needs_snapshot_slot()) else {
                continue;
            };

            peer.admit_snapshot(engine);
            if peer.holds_snapshot_slot() {
                self.holders.insert(region_id);
                peers.schedule(region_id);
            }
        }
    }

    /// Updates the store statistics, which also have the number of `incoming` snapshots.
    pub(super) fn report(&mut self, incoming: usize) {
        let counts = (self.holders.len(), incoming);

        if counts != self.reported {
            self.reported = counts;
            self.shard
                .meta()
                .set_snapshot_counts(self.shard.index(), counts);
        }
    }

    pub(super) fn check_invariants(&self, peers: &PeerTable<impl RaftLog>) {
        for peer in peers.iter().filter(|peer| peer.holds_snapshot_slot()) {
            let region_id = peer.region().get_id();

            assert!(
                self.holders.contains(&region_id),
                "region {region_id} sends a snapshot without a slot"
            );
        }
    }
}
