//! Splits, merges, leader changes and crashes.
//!
//! A region applies all committed writes before its range changes, because they come earlier in the
//! log. In-memory pessimistic locks follow their keys in a split, and are persisted before a merge
//! or a leader transfer drops their table. They are lost when the leader is deposed.

use std::collections::BTreeMap;
use std::mem;

use kv::LocalRegion;
use kv::in_memory_locks::{LockTableLimits, LockTableQuota};
use kvproto_core::metapb;
use runtime::Clock;
use txn_types::Key;

use crate::RegionEngine;
use crate::peer::RegionPeer;
use crate::state::State;
use crate::write::{puts, write_synced};

impl RegionEngine {
    /// Splits a region at those of `keys` that are inside it, and returns all parts. The first part
    /// keeps the region id.
    pub fn split(&self, region_id: u64, keys: Vec<Key>) -> Vec<metapb::Region> {
        self.with(|state| state.split(region_id, keys))
    }

    /// Merges a region into the adjacent region `into` and returns the merged region.
    ///
    /// # Panics
    /// If the regions are not adjacent.
    pub fn merge(&self, region_id: u64, into: u64) -> metapb::Region {
        self.with(|state| state.merge(region_id, into))
    }

    /// Makes this store the region's leader, in a new term.
    pub fn elect(&self, region_id: u64) {
        self.with(|state| {
            let peer = state.peer(region_id);
            peer.term += 1;
            peer.leader = Some(peer.peer.clone());
            peer.locks.lead(peer.stamp());
            if peer.region.get_is_in_flashback() {
                peer.locks.begin_flashback();
            }
        });
    }

    /// Makes this store's peer a follower in a new term. `leader` is the new leader, if it is
    /// known.
    pub fn depose(&self, region_id: u64, leader: Option<metapb::Peer>) {
        self.with(|state| state.peer(region_id).follow(leader));
    }

    /// Transfers leadership to `leader`. Unlike [`Self::depose`], persists the in-memory locks
    /// first.
    pub fn transfer(&self, region_id: u64, leader: metapb::Peer) {
        self.with(|state| {
            state.apply_committed(region_id);
            let locks = state.peer(region_id).locks.begin_transfer();
            state.persist_locks(locks);
            state.peer(region_id).follow(Some(leader));
        });
    }

    /// Returns the engine as a restart after a power loss finds it: this store leads every region
    /// in a new term, and all in-memory state is gone. `seed` chooses which unsynced writes
    /// survive.
    #[must_use]
    pub fn crash(&self, clock: Clock, seed: u64) -> RegionEngine {
        self.with(|state| {
            let lock_quota = LockTableQuota::new(LockTableLimits::default());
            let disk = state.disk.crash_torn(seed);
            let mut peers = BTreeMap::new();
            for (region_id, peer) in &state.peers {
                for proposal in &peer.committed {
                    let replayed = write_synced(&disk, &proposal.modifies);
                    replayed.expect("a new disk accepts every write");
                }
                let local = LocalRegion {
                    region: peer.region.clone(),
                    store_id: state.store_id,
                    peer: peer.peer.clone(),
                };
                let mut restarted = RegionPeer::new(local, &lock_quota);
                restarted.term = peer.term;
                peers.insert(*region_id, restarted);
            }
            let region_ids: Vec<_> = peers.keys().copied().collect();
            let restarted = RegionEngine::from_state(State {
                disk,
                clock,
                store_id: state.store_id,
                peers,
                lock_quota,
                last_id: state.last_id,
                is_closed: false,
                request_contexts: Vec::new(),
                waiting: Vec::new(),
            });
            region_ids.into_iter().for_each(|id| restarted.elect(id));
            restarted
        })
    }
}

impl RegionPeer {
    fn follow(&mut self, leader: Option<metapb::Peer>) {
        self.term += 1;
        self.leader = leader;
        self.locks.step_down(self.stamp());
    }
}

impl State {
    pub(crate) fn split(&mut self, region_id: u64, mut keys: Vec<Key>) -> Vec<metapb::Region> {
        self.apply_committed(region_id);
        let peer = self.peer(region_id);
        let (start, end) = (peer.region.get_start_key(), peer.region.get_end_key());
        let is_inside = |key: &[u8]| key > start && (end.is_empty() || key < end);
        keys.retain(|key| is_inside(key.as_encoded()));
        keys.sort_unstable();
        keys.dedup();
        let Some(first) = keys.first() else {
            return vec![peer.region.clone()];
        };
        let mut bound = end.to_vec();
        let version = peer.region.get_region_epoch().get_version() + keys.len() as u64;
        peer.region.mut_region_epoch().set_version(version);
        peer.region.set_end_key(first.as_encoded().to_vec());
        let tables = peer.locks.split(version, &keys);
        let mut parts = Vec::new();
        for (start, locks) in keys.iter().zip(tables).rev() {
            let end = mem::replace(&mut bound, start.as_encoded().to_vec());
            let mut part = self.sibling(region_id);
            part.region.set_start_key(start.as_encoded().to_vec());
            part.region.set_end_key(end);
            part.locks = locks;
            parts.push(part.region.clone());
            self.peers.insert(part.region.get_id(), part);
        }
        parts.push(self.peer(region_id).region.clone());
        parts.reverse();
        parts
    }

    /// Creates a region with the same stores, state and leader store as `region_id`.
    fn sibling(&mut self, region_id: u64) -> RegionPeer {
        let mut region = self.peer(region_id).region.clone();
        region.set_id(self.next_id());
        for peer in region.mut_peers().iter_mut() {
            peer.set_id(self.next_id());
        }
        let at = |store_id| {
            let mut peers = region.get_peers().iter();
            peers.find(|peer| peer.get_store_id() == store_id).cloned()
        };
        let (store_id, quota) = (self.store_id, self.lock_quota.clone());
        let old = self.peer(region_id);
        let leader = old
            .leader
            .as_ref()
            .and_then(|leader| at(leader.get_store_id()));
        let local = LocalRegion {
            peer: at(store_id).expect("a region names its peer at this store"),
            store_id,
            region,
        };
        let mut sibling = RegionPeer::new(local, &quota);
        sibling.leader = leader;
        sibling.term = old.term;
        sibling.behaviour.max_ts_synced = old.behaviour.max_ts_synced;
        sibling.flashback_ended = old.flashback_ended;
        sibling
    }

    fn merge(&mut self, region_id: u64, into: u64) -> metapb::Region {
        assert_ne!(region_id, into, "a region cannot merge into itself");
        self.apply_committed(region_id);
        self.apply_committed(into);
        let locks = self.peer(region_id).locks.begin_merge();
        self.persist_locks(locks);
        let source = self.peer(region_id).region.clone();
        let target = self.peer(into);
        let region = &mut target.region;
        let touch = |end: &[u8], start: &[u8]| !end.is_empty() && end == start;
        if touch(source.get_end_key(), region.get_start_key()) {
            region.set_start_key(source.get_start_key().to_vec());
        } else {
            let touches = touch(region.get_end_key(), source.get_start_key());
            assert!(touches, "{source:?} is not adjacent to {region:?}");
            region.set_end_key(source.get_end_key().to_vec());
        }
        let versions = [&source, &*region].map(|region| region.get_region_epoch().get_version());
        let version = versions[0].max(versions[1]) + 1;
        region.mut_region_epoch().set_version(version);
        let merged = region.clone();
        let split_tables = target.locks.split(version, &[]);
        assert!(split_tables.is_empty());
        let gone = self.peers.remove(&region_id);
        for request in gone.into_iter().flat_map(|peer| peer.stuck) {
            self.write(request);
        }
        merged
    }

    /// Persists in-memory pessimistic locks.
    fn persist_locks(&mut self, locks: Vec<(Key, txn_types::Lock)>) {
        let written = write_synced(&self.disk, &puts(locks));
        written.expect("the disk must work during a merge or a leader transfer");
    }
}
