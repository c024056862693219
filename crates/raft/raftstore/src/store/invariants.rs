//! The invariants of a store between two runs, for tests and the simulator.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::meta::KeyRange;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Checks the state of the store and of all its peers after a [`run`](Store::run). It takes
    /// time in proportion to the number of regions.
    ///
    /// # Panics
    ///
    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self, now: Instant) {
        if self.is_stalled() {
            return;
        }
        self.meta.check_invariants();
        assert!(self.awake.is_empty(), "a run has left work");
        assert_eq!(self.hibernate_checks.len(), self.peers.len());
        let mut charged = BTreeMap::new();
        for (id, peer) in &self.peers {
            peer.check_invariants(now, |store_id, bytes| {
                *charged.entry(store_id).or_insert(0) += bytes;
            });
            assert_eq!(
                self.meta.shard_of(*id),
                self.shard,
                "region {id} is in another shard"
            );
            assert_eq!(
                peer.pending_log_changes(),
                self.pipeline.log_writes_of(*id) + usize::from(self.log_gc.is_deleting(*id)),
                "region {id} and the store count other log writes"
            );
            assert!(
                self.ticking.contains(id) || !(peer.has_work() || peer.is_quarantined()),
                "region {id} hibernates with work to do"
            );
            assert!(
                !peer.holds_snapshot_slot() || self.snapshot_slots.is_held_by(*id),
                "region {id} sends a snapshot without a slot"
            );
            let own =
                (peer.is_initialized() && !peer.merge_source().is_frozen()).then(|| peer.region());
            for region in own.into_iter().chain(peer.incoming_region()) {
                let claim = self.meta.claim_of(*id);
                assert!(
                    claim
                        .iter()
                        .any(|range| range.contains(&KeyRange::of(region))),
                    "region {id} exceeds its claim"
                );
            }
        }
        for (store_id, bytes) in charged {
            let window = self.meta.window(self.shard, store_id);
            let counted = [&window.new, &window.catch_up].map(|it| it.load(Ordering::Relaxed));
            assert_eq!(
                bytes,
                counted.iter().sum(),
                "the window of store {store_id} leaks"
            );
        }
        self.failover.check_invariants();
    }
}
