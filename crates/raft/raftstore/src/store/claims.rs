//! Keeps the claims of a shard's regions in the store's range index equal to what they hold: the
//! range of their data, and that of a snapshot which they have accepted.

use std::collections::BTreeSet;

use raft_log_engine::RaftLog;
use txn_types::KeyRange;

use super::{PeerTable, Shard};
use crate::meta::{covers, range_of};
use crate::peer::Peer;

pub(super) struct Claims {
    shard: Shard,
    /// The regions whose claim includes the range of a received snapshot.
    with_snapshot: BTreeSet<u64>,
}

impl Claims {
    pub(super) fn new(shard: &Shard) -> Self {
        Claims {
            shard: shard.clone(),
            with_snapshot: BTreeSet::new(),
        }
    }

    /// Extends the claim of a region by the range of a snapshot. Returns `false` if a split or a
    /// merge of an overlapping region is not applied here yet.
    pub(super) fn try_claim_snapshot(&mut self, region_id: u64, range: &KeyRange) -> bool {
        if !self.shard.meta().try_claim(region_id, range.clone()) {
            log_overlap(&self.shard, region_id, range);
            return false;
        }

        self.with_snapshot.insert(region_id);
        true
    }

    /// Releases the range of a snapshot that `peer` has restored or dropped.
    pub(super) fn follow_up(&mut self, peer: &Peer<impl RaftLog>) {
        let region_id = peer.region().get_id();

        if peer.incoming_region().is_none() && self.with_snapshot.remove(&region_id) {
            self.update(peer);
        }
    }

    pub(super) fn update(&self, peer: &Peer<impl RaftLog>) {
        // A quarantined peer may not know what the engine has, and the claim of a frozen one passes
        // to its merge target.
        if peer.is_quarantined() || peer.merge_source().is_frozen() {
            return;
        }

        let region_id = peer.region().get_id();
        self.shard.meta().set_claim(region_id, held_ranges(peer));
    }

    /// Forgets a peer that has left the store. Its claim ends when its data is deleted.
    pub(super) fn forget(&mut self, region_id: u64) {
        self.with_snapshot.remove(&region_id);
    }

    pub(super) fn check_invariants(&self, peers: &PeerTable<impl RaftLog>) {
        let meta = self.shard.meta();
        meta.check_invariants();

        for peer in peers.iter() {
            let region_id = peer.region().get_id();

            for held in held_ranges(peer) {
                let claim = meta.claim_of(region_id);
                let is_claimed = claim.iter().any(|claimed| covers(claimed, &held));
                assert!(is_claimed, "region {region_id} exceeds its claim");
            }
        }
    }
}

fn held_ranges(peer: &Peer<impl RaftLog>) -> impl Iterator<Item = KeyRange> {
    let has_data = peer.is_initialized() && !peer.merge_source().is_frozen();
    let own = has_data.then(|| peer.region());

    own.into_iter().chain(peer.incoming_region()).map(range_of)
}

/// Logs which regions keep a snapshot of `range` out.
pub(super) fn log_overlap(shard: &Shard, region_id: u64, range: &KeyRange) {
    let overlapping = shard.meta().overlapping(region_id, range);

    tracing::info!(
        region_id,
        ?overlapping,
        "snapshot rejected, its range is in use"
    );
}
