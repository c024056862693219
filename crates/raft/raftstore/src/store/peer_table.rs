//! The peers of a shard, and which of them take part in the next round and in the next tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Shard;
use super::hibernate_checks::HibernateChecks;
use crate::peer::Peer;

/// Peers that are out of the table for a round, with their region ids.
pub(super) type LentPeers<L> = Vec<(u64, Box<Peer<L>>)>;

pub(super) struct PeerTable<L: RaftLog> {
    /// Boxed, because peers are large and lookups touch only the ids.
    peers: BTreeMap<u64, Box<Peer<L>>>,
    /// Regions with work for the next round.
    awake: BTreeSet<u64>,
    /// Regions that are not hibernated.
    ticking: BTreeSet<u64>,
    hibernate_checks: HibernateChecks,
}

impl<L: RaftLog> PeerTable<L> {
    pub(super) fn new() -> Self {
        PeerTable {
            peers: BTreeMap::new(),
            awake: BTreeSet::new(),
            ticking: BTreeSet::new(),
            hibernate_checks: HibernateChecks::default(),
        }
    }

    /// Adds a peer, which replaces an earlier one of its region. It starts out not hibernated.
    pub(super) fn insert(&mut self, peer: Box<Peer<L>>) {
        let region_id = peer.region().get_id();
        self.ticking.insert(region_id);
        self.hibernate_checks.insert(region_id);

        let replaced = self.peers.insert(region_id, peer);
        assert!(
            replaced.is_none_or(|peer| peer.pending_log_changes() == 0 && !peer.is_applying()),
            "the peer of region {region_id} is replaced while it writes"
        );
    }

    pub(super) fn remove(&mut self, region_id: u64) -> Option<Box<Peer<L>>> {
        let peer = self.peers.remove(&region_id)?;

        self.awake.remove(&region_id);
        self.ticking.remove(&region_id);
        self.hibernate_checks.remove(region_id);
        Some(peer)
    }

    pub(super) fn get(&self, region_id: u64) -> Option<&Peer<L>> {
        self.peers.get(&region_id).map(Box::as_ref)
    }

    /// Returns a peer without waking it up.
    pub(super) fn get_mut(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        self.peers.get_mut(&region_id).map(Box::as_mut)
    }

    /// Like [`get`](Self::get), but a stand-in counts as missing.
    pub(super) fn replica(&self, region_id: u64) -> Option<&Peer<L>> {
        self.get(region_id).filter(|peer| !is_stand_in(peer))
    }

    /// Returns all peers, ordered by region id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer<L>> {
        self.peers.values().map(Box::as_ref)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer<L>> {
        self.peers.values_mut().map(Box::as_mut)
    }

    /// Like [`iter`](Self::iter), without the stand-ins.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &Peer<L>> {
        self.iter().filter(|peer| !is_stand_in(peer))
    }

    pub(super) fn region_ids(&self) -> Vec<u64> {
        self.peers.keys().copied().collect()
    }

    /// Ends the hibernation of a region's peer, schedules it for the next round and returns it.
    pub(super) fn wake(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        let peer = self.peers.get_mut(&region_id)?;

        self.awake.insert(region_id);
        self.ticking.insert(region_id);
        Some(peer)
    }

    /// Like [`wake`](Self::wake), but a quarantined peer counts as missing.
    pub(super) fn wake_serving(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        self.wake(region_id).filter(|peer| !peer.is_quarantined())
    }

    /// Like [`wake`](Self::wake), but returns only the peer to which `message` is addressed.
    pub(super) fn wake_receiver(&mut self, message: &RaftMessage) -> Option<&mut Peer<L>> {
        let peer = self.wake(message.get_region_id());
        peer.filter(|peer| is_receiver(peer, message))
    }

    /// Schedules a region for the next round. It stays hibernated, if it is.
    pub(super) fn schedule(&mut self, region_id: u64) {
        self.awake.insert(region_id);
    }

    /// Returns the regions of the next round.
    pub(super) fn take_awake(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.awake)
    }

    /// Takes the peers of a round out of the table, so that the round does not iterate over all
    /// others. The caller must [give them back](Self::give_back).
    pub(super) fn lend(&mut self, regions: &BTreeSet<u64>) -> LentPeers<L> {
        regions
            .iter()
            .filter_map(|region_id| self.peers.remove_entry(region_id))
            .collect()
    }

    pub(super) fn give_back(&mut self, peers: LentPeers<L>) {
        self.peers.extend(peers);
    }

    /// Returns the regions that are not hibernated.
    pub(super) fn ticking(&self) -> &BTreeSet<u64> {
        &self.ticking
    }

    pub(super) fn keep_ticking(&mut self, region_id: u64) {
        self.ticking.insert(region_id);
    }

    /// Returns the regions that get this tick, including the hibernated ones whose check is due.
    /// They hibernate unless the caller [keeps them ticking](Self::keep_ticking).
    pub(super) fn begin_tick(&mut self, tick: u64) -> BTreeSet<u64> {
        let period = self.hibernate_checks.period();
        let hibernated: Vec<u64> = self
            .hibernate_checks
            .due(tick)
            .filter(|region_id| !self.ticking.contains(region_id))
            .collect();

        for region_id in hibernated {
            if let Some(peer) = self.wake(region_id) {
                peer.check_hibernated(period as usize);
            }
        }

        std::mem::take(&mut self.ticking)
    }

    pub(super) fn check_invariants(&self, shard: &Shard, now: Instant) {
        assert!(self.awake.is_empty(), "a run has left work");
        assert_eq!(self.hibernate_checks.len(), self.peers.len());

        let mut bytes_in_flight = BTreeMap::new();
        for (region_id, peer) in &self.peers {
            peer.check_invariants(now, |store_id, bytes| {
                *bytes_in_flight.entry(store_id).or_insert(0) += bytes;
            });

            assert!(
                shard.owns(*region_id),
                "region {region_id} is in another shard"
            );
            assert!(
                self.ticking.contains(region_id) || !(peer.has_work() || peer.is_quarantined()),
                "region {region_id} hibernates with work to do"
            );
        }

        for (store_id, bytes) in bytes_in_flight {
            let window = shard.meta().window(shard.index(), store_id);
            let charged =
                window.new.load(Ordering::Relaxed) + window.catch_up.load(Ordering::Relaxed);

            assert_eq!(bytes, charged, "the window of store {store_id} leaks");
        }
    }
}

/// Returns whether a peer only stands in for a replica that has no usable state.
pub(super) fn is_stand_in<L: RaftLog>(peer: &Peer<L>) -> bool {
    let (applied_index, _) = peer.applied();

    peer.is_quarantined() && applied_index == 0
}

/// Returns whether `message` is for this peer, and not for an earlier or a later one of its region.
pub(super) fn is_receiver<L: RaftLog>(peer: &Peer<L>, message: &RaftMessage) -> bool {
    peer.me().get_id() == message.get_to_peer().get_id()
}
