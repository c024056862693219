//! Adds peers to a store and removes them, and tells the parts that keep state by region.

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::output::Event;
use crate::peer::Peer;
use crate::store::failover::{Cause, TURN};
use crate::store::loading::Loaded;
use crate::store::removals::{self, Departure};
use crate::tasks::Destroy;
use crate::{NewPeer, Result, snapshot};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Takes a peer that a split in another shard has created.
    ///
    /// # Panics
    ///
    /// Panics if the region belongs to another shard.
    pub fn add_peer(&mut self, new: NewPeer, now: Instant) -> Result<()> {
        self.new_peers.receive(new);
        self.create_new_peers(now)
    }

    pub(super) fn create_and_destroy_peers(&mut self, now: Instant) -> Result<()> {
        self.create_new_peers(now)?;

        for region_id in self.removals.take_stale() {
            self.destroy_stale_peer(region_id)?;
        }
        if let Some(job) = self.removals.take_job() {
            self.pipeline.submit(job);
        }
        Ok(())
    }

    fn create_new_peers(&mut self, now: Instant) -> Result<()> {
        for new in self.new_peers.take_ready(&self.peers) {
            let region_id = new.region_id();
            let previous = self.peers.get(region_id);

            let Some(loaded) = self
                .new_peers
                .load(&new, previous, &self.context, &self.engine)?
            else {
                continue;
            };
            if !self.add_loaded(loaded) {
                continue;
            }

            if new.campaigns() {
                // The other stores may not have applied the split yet.
                self.failover.schedule_election(
                    region_id,
                    Cause::NoLeader,
                    &mut self.peers,
                    now + TURN,
                );
            }
            self.deliver_initial_message(region_id, now)?;
        }
        Ok(())
    }

    fn deliver_initial_message(&mut self, region_id: u64, now: Instant) -> Result<()> {
        match self.new_peers.take_initial_message(region_id) {
            Some(message) => self.receive(message, now),
            None => Ok(()),
        }
    }

    /// Adds a loaded peer and schedules its first round. Returns `false` if the region is corrupt
    /// and has no peer.
    pub(in crate::store) fn add_loaded(&mut self, loaded: Loaded<L>) -> bool {
        let mut peer = match loaded {
            Loaded::Peer(peer) => peer,
            Loaded::Corrupt(event) => {
                self.output.events.push(event);
                return false;
            }
        };

        if peer.region().get_peers().len() == 1 {
            peer.campaign();
        }

        self.peers.schedule(peer.region().get_id());
        self.add(peer);
        true
    }

    /// Every peer is added through this function.
    pub(super) fn add(&mut self, mut peer: Box<Peer<L>>) {
        peer.join_store(self.shard.meta());
        self.failover.add(&mut peer);
        self.peers.insert(peer);
    }

    /// Destroys a peer that was removed from its region without applying the conf change, as soon
    /// as nothing else writes its data.
    pub(super) fn destroy_stale_peer(&mut self, region_id: u64) -> Result<()> {
        let Some(peer) = self.peers.get(region_id) else {
            return Ok(());
        };

        if !removals::has_lost_writes(peer, &self.engine)? && self.removals.try_begin(peer) {
            self.announce_and_remove(region_id, Departure::Removed)?;
        }
        Ok(())
    }

    /// Removes a peer that has not reported its removal itself.
    pub(super) fn announce_and_remove(
        &mut self,
        region_id: u64,
        departure: Departure,
    ) -> Result<()> {
        self.output.events.push(Event::Removed { region_id });
        self.remove(region_id, departure)
    }

    /// Every peer that leaves the store goes through this function.
    pub(super) fn remove(&mut self, region_id: u64, departure: Departure) -> Result<()> {
        let Some(peer) = self.peers.remove(region_id) else {
            return Ok(());
        };

        self.claims.forget(region_id);
        self.failover.forget(region_id);
        self.log_gc.forget(region_id);
        self.stuck_notices.forget(region_id);

        self.removals.queue(peer, departure, &self.engine)
    }

    /// Releases the ids and the ranges of replicas that a task has destroyed.
    pub(super) fn destroyed(&mut self, replicas: &[Destroy], now: Instant) -> Result<()> {
        for region_id in replicas.iter().map(|replica| replica.region.get_id()) {
            // A restore that has failed halfway keeps its files, so that a restart can repeat it.
            snapshot::remove_unused(&self.context.restore_dir(region_id));

            self.meta().end_removal(region_id);
            self.deliver_initial_message(region_id, now)?;
        }
        Ok(())
    }
}
