//! The replicas on their way out of a store, from the decision to the deletion of their data.
//!
//! Nothing may be written after a replica is destroyed. So a stale peer stays until nothing else
//! writes its data, and the task that destroys a replica waits for its last changes to the log.

use std::collections::{BTreeMap, BTreeSet};

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::PeerState;
use raft_log_engine::RaftLog;

use super::Shard;
use crate::peer::Peer;
use crate::tasks::{Destroy, Job};
use crate::{Result, old_copy, states};

/// Why a peer leaves the store, which decides what is deleted.
#[derive(Clone, Copy)]
pub(super) enum Departure {
    /// It is no longer a member of its region. Its data is deleted.
    Removed,
    /// It was the source of a merge. Its data belongs to the target, which wrote the tombstone.
    Merged,
    /// An unsafe recovery has passed its data on to new regions.
    Rebuilt,
}

/// A replica that waits for its last changes to the log.
struct Writing {
    replica: Destroy,
    changes_left: usize,
}

pub(super) struct Removals {
    shard: Shard,
    /// The regions whose current peer is stale and waits to be destroyed.
    stale: BTreeSet<u64>,
    writing: BTreeMap<u64, Writing>,
    /// The replicas for the next task.
    to_destroy: Vec<Destroy>,
    /// The replicas whose task has hit a full disk, until the next tick.
    to_retry: Vec<Destroy>,
}

impl Removals {
    pub(super) fn new(shard: &Shard) -> Self {
        Removals {
            shard: shard.clone(),
            stale: BTreeSet::new(),
            writing: BTreeMap::new(),
            to_destroy: Vec::new(),
            to_retry: Vec::new(),
        }
    }

    pub(super) fn mark_stale(&mut self, region_id: u64) {
        self.stale.insert(region_id);
    }

    pub(super) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    pub(super) fn take_stale(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.stale)
    }

    /// Returns whether `peer` can be removed now. If something still writes its data, it is marked
    /// as stale. A merge source that its target is taking over is left to the merge.
    pub(super) fn try_begin(&mut self, peer: &Peer<impl RaftLog>) -> bool {
        let meta = self.shard.meta();
        let region_id = peer.region().get_id();

        if !meta.withdraw_merge_source(region_id) {
            return false;
        }

        if peer.is_applying() || peer.is_restoring() || !meta.begin_removal(region_id) {
            self.stale.insert(region_id);
            return false;
        }
        true
    }

    /// Takes a peer that has left the table. Its id and its range stay reserved until a task has
    /// destroyed the replica.
    pub(super) fn queue(
        &mut self,
        mut peer: Box<Peer<impl RaftLog>>,
        departure: Departure,
        engine: &impl KvEngine,
    ) -> Result<()> {
        let meta = self.shard.meta();
        let region_id = peer.region().get_id();

        meta.begin_removal(region_id);
        meta.cancel_splits(region_id);
        meta.forget_merge_source(region_id);
        self.stale.remove(&region_id);

        // A peer that learns of its removal from others may have been leader and may still have
        // pending requests.
        peer.fail_pending_requests();

        let replica = match departure {
            Departure::Removed => replica_of(&peer, engine)?,
            Departure::Merged => Destroy::log_of(region_id),
            Departure::Rebuilt => {
                // A tombstone without an epoch deletes no data.
                let mut region = peer.region().clone();
                region.clear_region_epoch();
                Destroy::of(region)
            }
        };

        self.destroy_after(replica, peer.pending_log_changes());
        Ok(())
    }

    fn destroy_after(&mut self, replica: Destroy, changes_left: usize) {
        if changes_left == 0 {
            self.to_destroy.push(replica);
            return;
        }

        let region_id = replica.region.get_id();
        let writing = Writing {
            replica,
            changes_left,
        };
        self.writing.insert(region_id, writing);
    }

    /// Counts a change to the log of a region whose peer is gone.
    pub(super) fn log_change_done(&mut self, region_id: u64) {
        let writing = self.writing.remove(&region_id);
        let writing = writing.expect("a peer with writes in flight is kept or being destroyed");

        self.destroy_after(writing.replica, writing.changes_left - 1);
    }

    /// Returns the job that destroys the replicas which are ready, if there are any.
    pub(super) fn take_job<E: KvEngine>(&mut self) -> Option<Job<E>> {
        let replicas = std::mem::take(&mut self.to_destroy);

        (!replicas.is_empty()).then_some(Job::Destroy(replicas))
    }

    /// Keeps the replicas of a job that has hit a full disk until the next tick.
    pub(super) fn postpone(&mut self, replicas: Vec<Destroy>) {
        self.to_retry.extend(replicas);
    }

    pub(super) fn tick(&mut self) {
        self.to_destroy.append(&mut self.to_retry);
    }
}

/// Returns whether `peer` has the last copy of acknowledged writes. Only an unsafe recovery may
/// destroy it.
pub(super) fn has_lost_writes(peer: &Peer<impl RaftLog>, engine: &impl KvEngine) -> Result<bool> {
    Ok(peer.has_lost_writes() || old_copy::has_lost_writes(engine, peer.region().get_id())?)
}

fn replica_of(peer: &Peer<impl RaftLog>, engine: &impl KvEngine) -> Result<Destroy> {
    let mut region = peer.region().clone();

    // A failed apply or restore has left the peer with other metadata than the engine.
    let stored = if peer.is_quarantined() {
        states::region_state(engine, region.get_id())?
    } else {
        None
    };

    if let Some(mut stored) = stored.filter(|state| state.get_state() != PeerState::Tombstone) {
        region = stored.take_region();
    } else if !peer.is_initialized() {
        // Otherwise the tombstone would not record the id up to which messages are stale.
        region.mut_peers().push(peer.me().clone());
        // This peer list is not the region's, so it must not be sent to other stores as such.
        region.clear_region_epoch();
    }

    Ok(Destroy {
        keeps_log: !peer.is_initialized() && !peer.is_quarantined(),
        merged_into: peer.merge_source().merged_into().cloned(),
        ..Destroy::of(region)
    })
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;

    use super::*;
    use crate::store::fixture::Fixture;

    fn next_replicas(removals: &mut Removals) -> Option<Vec<Destroy>> {
        match removals.take_job::<MemEngine>()? {
            Job::Destroy(replicas) => Some(replicas),
            _ => panic!("not a job that destroys replicas"),
        }
    }

    #[test]
    fn replica_is_destroyed_after_its_last_log_change() {
        let mut removals = Removals::new(&Fixture::new().shard);
        removals.destroy_after(Destroy::log_of(7), 2);

        removals.log_change_done(7);
        assert!(next_replicas(&mut removals).is_none());

        removals.log_change_done(7);
        assert_eq!(next_replicas(&mut removals).unwrap()[0].region.get_id(), 7);
    }

    #[test]
    fn postponed_removal_waits_for_the_next_tick() {
        let mut removals = Removals::new(&Fixture::new().shard);

        removals.postpone(vec![Destroy::log_of(7)]);
        assert!(next_replicas(&mut removals).is_none());

        removals.tick();
        assert!(next_replicas(&mut removals).is_some());
    }

    #[test_case::test_case(Departure::Removed => true)]
    #[test_case::test_case(Departure::Merged => false)]
    #[test_case::test_case(Departure::Rebuilt => false)]
    fn only_a_removed_member_loses_its_data(departure: Departure) -> bool {
        let mut store = Fixture::with_regions(&[7]);
        let mut removals = Removals::new(&store.shard);

        let peer = store.peers.remove(7).unwrap();
        removals.queue(peer, departure, &store.engine).unwrap();
        assert!(store.shard.meta().is_reserved(7));

        let replicas = next_replicas(&mut removals).unwrap();
        replicas[0].region.has_region_epoch()
    }
}
