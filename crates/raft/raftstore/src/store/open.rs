//! Opens a store: loads its peers, and completes what a restart has interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::{PeerState, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Failover, FileHealing, HibernateChecks, Store};
use crate::meta::KeyRange;
use crate::output::Event;
use crate::peer::{Peer, StoreContext};
use crate::tasks::{Destroy, destroy_all};
use crate::{Error, Result, StoreMeta, hash_all_data, members, snapshot, states};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Loads all regions of the store. A corrupt region does not serve, and is reported by an event
    /// of the first [`run`](Store::run).
    pub fn open(context: StoreContext<L>, engine: E, now: Instant) -> Result<Self> {
        Ok(Store::open_shards(context, engine, 1, now)?.remove(0))
    }

    /// Like [`open`](Store::open), but divides the regions among `count` shards, which can run on
    /// different threads. [`shard_of`](crate::shard_of) gives the shard for a region's input, and
    /// the caller must pass on the new peers in each shard's [`Work`](super::Work).
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub fn open_shards(
        context: StoreContext<L>,
        engine: E,
        count: usize,
        now: Instant,
    ) -> Result<Vec<Self>> {
        let meta = Arc::new(StoreMeta::new(context.store_id, count));
        let mut logs: BTreeSet<u64> = context.log.regions().into_iter().collect();
        let file_healing = FileHealing::new(&engine)?;
        let new_shard = |shard| Store {
            failover: Failover::new(&context.config, !logs.is_empty(), now),
            context: context.clone(),
            engine: engine.clone(),
            meta: meta.clone(),
            shard,
            peers: BTreeMap::new(),
            awake: BTreeSet::new(),
            ticking: BTreeSet::new(),
            hibernate_checks: HibernateChecks::default(),
            ticks: 0,
            lifecycle: Default::default(),
            held: Default::default(),
            pipeline: Default::default(),
            catch_up: Default::default(),
            log_gc: Default::default(),
            snapshot_slots: Default::default(),
            admissions: Default::default(),
            file_healing: file_healing.clone(),
            stuck_notices: Default::default(),
            interrupted_appends: BTreeSet::new(),
            hasher: Arc::new(|view, region, _| hash_all_data(view, region).map(Some)),
            output: Default::default(),
        };
        let mut shards: Vec<Self> = (0..count).map(new_shard).collect();
        // A log without entries is the vote of an uninitialized peer.
        let has_entries = |region_id| -> Result<bool> {
            let state = context.log.raft_state(region_id)?;
            Ok(state.is_none_or(|state| state.get_last_index() != 0))
        };
        let mut unfinished = Vec::new();
        for mut state in states::region_states(&engine)? {
            let region_id = state.get_region().get_id();
            let has_log = logs.remove(&region_id);
            if state.get_state() != PeerState::Tombstone {
                let shard = &mut shards[meta.shard_of(region_id)];
                meta.set_claim(region_id, Some(KeyRange::of(state.get_region())));
                if let Some(peer) = shard.load(state)? {
                    shard.insert(peer);
                }
            } else if has_log && has_entries(region_id)? {
                unfinished.push(match state.has_merge_state() {
                    true => Destroy::log_of(region_id),
                    false => Destroy::of(state.take_region()),
                });
            }
        }
        if !unfinished.is_empty() {
            destroy_all(&unfinished, &engine, &context.log)?;
        }
        for region_id in logs {
            if has_entries(region_id)? {
                let what = "the Raft log has entries, but the region state is missing";
                shards[meta.shard_of(region_id)].report(region_id, what.to_owned());
            }
        }
        let is_sound = |it: &Self| {
            it.output.events.is_empty() && !it.peers.values().any(|it| it.is_quarantined())
        };
        if shards.iter().all(is_sound) {
            // No region is corrupt, so none needs the remaining snapshot files.
            snapshot::remove_unused(&context.snapshots);
        }
        Ok(shards)
    }

    /// Loads a peer from its persisted state. If that is corrupt, returns a quarantined stand-in,
    /// or `None` if the state does not even name the peer.
    pub(super) fn load(&mut self, state: RegionLocalState) -> Result<Option<Peer<L>>> {
        let what = match Peer::load(self.context.clone(), &self.engine, state.clone()) {
            Err(Error::Corrupt { what, .. }) => what,
            loaded => return loaded.map(Some),
        };
        let me = members::on_store(state.get_region(), self.context.store_id);
        let Some(me) = me.filter(|me| me.get_id() != 0).cloned() else {
            self.report(state.get_region().get_id(), what);
            return Ok(None);
        };
        Peer::stand_in(self.context.clone(), state, me, what).map(Some)
    }

    /// Reports a corrupt region that has no peer.
    fn report(&mut self, region_id: u64, what: String) {
        tracing::error!(
            region_id,
            error = what,
            "region is corrupt and does not serve"
        );
        self.output.events.push(Event::Corrupt { region_id, what });
    }
}
