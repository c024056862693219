//! Adds peers to a store and destroys them.
//!
//! Both wait for the writes that an earlier peer of the region has in flight: a new peer must find
//! that peer's vote in the log, and nothing may be written after a replica is destroyed.

use std::collections::{BTreeMap, BTreeSet};

use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{PeerState, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::failover::TURN;
use super::{MergeTask, Store};
use crate::meta::KeyRange;
use crate::output::Event;
use crate::peer::Peer;
use crate::tasks::{Destroy, Job};
use crate::{Error, Result, members, old_copy, snapshot, states};

/// The peer of a region that a split has created. Its state is in the engine.
#[derive(Debug)]
pub struct NewPeer {
    region: Region,
    /// This store leads the parent region, so the peer campaigns at once.
    campaigns: bool,
}

impl NewPeer {
    /// Returns the region's id.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.region.get_id()
    }
}

#[derive(Default)]
pub(super) struct Lifecycle {
    new_peers: Vec<NewPeer>,
    /// The initial messages for regions that cannot have a peer yet, by region.
    pub(super) initial_messages: BTreeMap<u64, RaftMessage>,
    /// The regions whose current peer is stale and waits to be destroyed.
    pub(super) stale_peers: BTreeSet<u64>,
    /// The replicas that wait for their last changes to the log, with the number of those.
    writing: BTreeMap<u64, (Destroy, usize)>,
    /// The replicas for the next task.
    to_destroy: Vec<Destroy>,
    /// The replicas whose task has hit a full disk, until the next tick.
    to_retry: Vec<Destroy>,
    /// The regions whose claim includes the range of a received snapshot.
    pub(super) claimed_for_snapshot: BTreeSet<u64>,
    /// The regions whose merges may be able to advance.
    pub(super) merges_due: BTreeSet<u64>,
    pub(super) merge_tasks: Vec<MergeTask>,
}

impl Lifecycle {
    /// Counts a change to the log of a region whose peer is gone.
    pub(super) fn log_change_done(&mut self, region_id: u64) {
        let removal = self.writing.remove(&region_id);
        match removal.expect("a peer with writes in flight is kept or being destroyed") {
            (replica, 1) => self.to_destroy.push(replica),
            (replica, left) => drop(self.writing.insert(region_id, (replica, left - 1))),
        }
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Takes a peer that a split in another shard has created.
    ///
    /// # Panics
    ///
    /// Panics if the region belongs to another shard.
    pub fn add_peer(&mut self, new: NewPeer, now: Instant) -> Result<()> {
        assert_eq!(self.meta.shard_of(new.region_id()), self.shard);
        self.lifecycle.new_peers.push(new);
        self.create_new_peers(now)
    }

    /// Handles a split of a local region.
    pub(super) fn split(&mut self, parent: u64, parts: &[Region], created: &[Region], lead: bool) {
        let parent = parts.iter().find(|part| part.get_id() == parent);
        self.meta
            .split(parent.expect("a split keeps its region"), created);
        self.queue_new_peers(created, lead);
    }

    /// Passes regions whose states are in the engine to their shards, which create the peers.
    pub(super) fn queue_new_peers(&mut self, created: &[Region], campaigns: bool) {
        for region in created {
            let region = region.clone();
            let new_peers = match self.meta.shard_of(region.get_id()) == self.shard {
                true => &mut self.lifecycle.new_peers,
                false => &mut self.pipeline.work.new_peers,
            };
            new_peers.push(NewPeer { region, campaigns });
        }
    }

    pub(super) fn create_and_destroy_peers(&mut self, now: Instant) -> Result<()> {
        self.create_new_peers(now)?;
        for region_id in std::mem::take(&mut self.lifecycle.stale_peers) {
            self.destroy_stale_peer(region_id)?;
        }
        if !self.lifecycle.to_destroy.is_empty() {
            let replicas = std::mem::take(&mut self.lifecycle.to_destroy);
            self.pipeline.submit(Job::Destroy(replicas));
        }
        Ok(())
    }

    fn create_new_peers(&mut self, now: Instant) -> Result<()> {
        for new in std::mem::take(&mut self.lifecycle.new_peers) {
            let before = self.peers.get(&new.region_id());
            match before.is_some_and(|it| it.pending_log_changes() > 0) {
                true => self.lifecycle.new_peers.push(new),
                false => self.create_peer(&new, now)?,
            }
        }
        Ok(())
    }

    fn create_peer(&mut self, new: &NewPeer, now: Instant) -> Result<()> {
        let (region, region_id) = (&new.region, new.region_id());
        let own = members::on_store(region, self.context.store_id).map(|it| it.get_id());
        let before = self.peers.get(&region_id);

        // Only an unsafe recovery applies a split of an old copy, and it needs the data.
        let is_old_copy = old_copy::is_distrusted(&self.engine, own.unwrap_or(u64::MAX))?;
        let has_lost_state = before.is_some_and(|peer| peer.is_quarantined()) && !is_old_copy;
        let has_successor = before.is_some_and(|peer| Some(peer.me().get_id()) > own);

        if has_successor || has_lost_state {
            // The peer was removed and added again before the split was applied here, or it has
            // lost an earlier state. Its successor gets the data from a snapshot.
            let mut batch = self.engine.write_batch();
            snapshot::clear(region, &mut batch);
            states::delete_region(&mut batch, region_id);
            self.engine.write(batch, &WriteOptions::SYNCED)?;
            self.meta.end_split(region_id);
            self.meta.set_claim(region_id, None);
            return Ok(());
        }
        let state = states::region_state(&self.engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "region state is missing after split"))?;
        let loaded = self.load(state)?;
        self.meta.end_split(region_id);
        let Some(mut peer) = loaded else {
            return Ok(());
        };
        if let Some(before) = self.peers.get(&region_id) {
            peer.inherit_vote_guard(before);
        }
        if new.campaigns {
            peer.campaign();
        }
        self.insert(peer);
        if new.campaigns {
            // The other stores may not have applied the split yet.
            self.schedule_election(region_id, 0, None, now + TURN);
        }
        self.deliver_initial_message(region_id, now)
    }

    fn deliver_initial_message(&mut self, region_id: u64, now: Instant) -> Result<()> {
        match self.lifecycle.initial_messages.remove(&region_id) {
            Some(message) => self.receive(message, now),
            None => Ok(()),
        }
    }

    /// Registers a loaded peer, and schedules its first round.
    pub(super) fn insert(&mut self, mut peer: Peer<L>) {
        let region_id = peer.region().get_id();
        if peer.region().get_peers().len() == 1 {
            peer.campaign();
        }
        self.awake.insert(region_id);
        self.add(region_id, peer);
    }

    /// Registers a peer. Every peer is added through this function.
    pub(super) fn add(&mut self, region_id: u64, mut peer: Peer<L>) {
        peer.join_store(&self.meta);
        if let Some(liveness) = &self.failover.liveness {
            peer.enable_liveness(liveness);
        }
        self.failover.note_peers(peer.region());
        self.ticking.insert(region_id);
        self.hibernate_checks.insert(region_id);
        let replaced = self.peers.insert(region_id, Box::new(peer));
        assert!(
            replaced.is_none_or(|it| it.pending_log_changes() == 0 && !it.is_applying()),
            "the peer of region {region_id} is replaced while it writes"
        );
    }

    /// Sets a region's claim to the range of its data and of a snapshot that it has received.
    pub(super) fn update_claim(&self, region_id: u64) {
        // The claim of a destroyed peer ends with its data. A quarantined peer may not know what
        // the engine has, and the claim of a frozen one passes to its merge target.
        let peer = self.peers.get(&region_id);
        let Some(peer) = peer.filter(|it| !it.is_quarantined() && !it.merge_source().is_frozen())
        else {
            return;
        };
        let own = peer.is_initialized().then(|| peer.region());
        let ranges = own
            .into_iter()
            .chain(peer.incoming_region())
            .map(KeyRange::of);
        self.meta.set_claim(region_id, ranges);
    }

    /// Destroys a peer that was removed from its region without applying the conf change, as soon
    /// as nothing else writes its data.
    pub(super) fn destroy_stale_peer(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get(&region_id) else {
            return Ok(());
        };

        // The last copy of acknowledged writes goes only in an unsafe recovery.
        if peer.has_lost_writes() || old_copy::has_lost_writes(&self.engine, region_id)? {
            return Ok(());
        }
        self.destroy_peer_when_idle(region_id)
    }

    /// Destroys a peer, or queues it as a stale peer if something still writes its data.
    pub(super) fn destroy_peer_when_idle(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get(&region_id) else {
            return Ok(());
        };
        if !self.meta.withdraw_merge_source(region_id) {
            return Ok(());
        }
        if peer.is_applying() || peer.is_restoring() || !self.meta.begin_removal(region_id) {
            self.lifecycle.stale_peers.insert(region_id);
            return Ok(());
        }
        self.output.events.push(Event::Removed { region_id });
        self.destroy_peer(region_id)
    }

    /// Removes a peer. Its id and its range stay reserved until a task has deleted its data.
    pub(super) fn destroy_peer(&mut self, region_id: u64) -> Result<()> {
        if let Some(peer) = self.take_peer(region_id) {
            let replica = self.replica_of(&peer)?;
            self.queue_destroy(&peer, replica);
        }
        Ok(())
    }

    /// Removes a peer and its log, but not its data, which other regions have taken over.
    pub(super) fn forget_peer(&mut self, region_id: u64) {
        if let Some(peer) = self.take_peer(region_id) {
            let mut region = peer.region().clone();
            region.clear_region_epoch();
            self.queue_destroy(&peer, Destroy::of(region));
        }
    }

    /// Removes the peer and the log of a merge source whose data belongs to its target.
    pub(super) fn remove_merged_peer(&mut self, region_id: u64) {
        if let Some(peer) = self.take_peer(region_id) {
            self.output.events.push(Event::Removed { region_id });
            self.queue_destroy(&peer, Destroy::log_of(region_id));
        }
    }

    fn take_peer(&mut self, region_id: u64) -> Option<Box<Peer<L>>> {
        let mut peer = self.peers.remove(&region_id)?;
        self.meta.begin_removal(region_id);
        self.meta.cancel_splits(region_id);
        self.meta.forget_merge_source(region_id);
        // A peer that learns of its removal from others may have been leader and may still have
        // pending requests.
        peer.fail_pending_requests();
        self.awake.remove(&region_id);
        self.ticking.remove(&region_id);
        self.hibernate_checks.remove(region_id);
        self.lifecycle.stale_peers.remove(&region_id);
        self.lifecycle.claimed_for_snapshot.remove(&region_id);
        self.failover.forget_peers(region_id);
        self.log_gc.forget(region_id);
        self.stuck_notices.forget(region_id);
        Some(peer)
    }

    fn queue_destroy(&mut self, peer: &Peer<L>, replica: Destroy) {
        let region_id = replica.region.get_id();
        match peer.pending_log_changes() {
            0 => self.lifecycle.to_destroy.push(replica),
            left => drop(self.lifecycle.writing.insert(region_id, (replica, left))),
        }
    }

    fn replica_of(&self, peer: &Peer<L>) -> Result<Destroy> {
        let mut region = peer.region().clone();
        // A failed apply or restore has left the peer with other metadata than the engine.
        let stored = match peer.is_quarantined() {
            true => states::region_state(&self.engine, region.get_id())?,
            false => None,
        };
        if let Some(mut stored) = stored.filter(|it| it.get_state() != PeerState::Tombstone) {
            region = stored.take_region();
        } else if !peer.is_initialized() {
            // Otherwise the tombstone would not record the id up to which messages are stale.
            region.mut_peers().push(peer.me().clone());
            // This peer list is not the region's, so it must not be sent to other stores as such.
            region.clear_region_epoch();
        }
        let keeps_log = !peer.is_initialized() && !peer.is_quarantined();
        Ok(Destroy {
            keeps_log,
            merged_into: peer.merge_source().merged_into().cloned(),
            ..Destroy::of(region)
        })
    }

    /// Takes the result of a task that destroys replicas.
    pub(super) fn destroyed(
        &mut self,
        replicas: Vec<Destroy>,
        is_done: bool,
        now: Instant,
    ) -> Result<()> {
        if !is_done {
            self.lifecycle.to_retry.extend(replicas);
            return Ok(());
        }
        for region_id in replicas.iter().map(|it| it.region.get_id()) {
            // A restore that has failed halfway keeps its files, so that a restart can repeat it.
            snapshot::remove_unused(&self.context.restore_dir(region_id));

            self.meta.end_removal(region_id);
            self.deliver_initial_message(region_id, now)?;
        }
        Ok(())
    }

    pub(super) fn retry_removals(&mut self) {
        let lifecycle = &mut self.lifecycle;
        lifecycle.to_destroy.append(&mut lifecycle.to_retry);
    }
}
