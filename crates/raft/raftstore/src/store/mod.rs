//! The peers of one store, or of one of its shards, and the parts that each own one piece of the
//! store's state.
//!
//! The store takes messages, commands and ticks at any time, and processes them in
//! [`run`](Store::run). It handles region events between two rounds, so peers are created and
//! destroyed while none is in a round. Shards coordinate through their [`StoreMeta`].
//!
//! A part has private fields, and works on the [`PeerTable`] that it is given. [`Store`] only
//! routes: it passes each input to the parts, and carries out what concerns several (`routing`).

mod append_limits;
mod catch_up;
mod claims;
mod corrupt_files;
mod failover;
#[cfg(test)]
mod fixture;
mod held_requests;
mod hibernate_checks;
mod loading;
mod log_gc;
mod merge;
mod new_peers;
mod peer_table;
mod pipeline;
mod precheck;
mod quarantine;
mod recovery;
mod removals;
mod routing;
mod shard;
mod snapshot_slots;
mod stale_peer;
mod stalls;
mod unknown_region;
mod vote_delay;

use std::sync::Arc;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::output::Output;
use crate::peer::{Peer, StoreContext};
use crate::tasks::hash_all_data;
use crate::{RegionHasher, Result, StoreHooks, StoreMeta, snapshot};
use append_limits::AppendLimits;
use catch_up::CatchUpQueues;
use claims::Claims;
use corrupt_files::FileHealing;
use failover::Failover;
use held_requests::HeldRequests;
use log_gc::LogGc;
pub use merge::MergeTask;
use merge::Merges;
pub use new_peers::NewPeer;
use new_peers::NewPeers;
use peer_table::PeerTable;
use pipeline::Pipeline;
pub use pipeline::{Offload, Work};
use precheck::Admissions;
pub use recovery::RecoveryStep;
use removals::Removals;
use shard::Shard;
use snapshot_slots::SnapshotSlots;
pub(crate) use stale_peer::stale_peer_response;
use stalls::StuckNotices;
use vote_delay::VoteDelay;

/// All peers of one store, or of one of its shards. It routes their input, runs their Ready rounds,
/// and creates and destroys them.
pub struct Store<E: KvEngine, L: RaftLog> {
    context: StoreContext<L>,
    engine: E,
    shard: Shard,
    hasher: RegionHasher<E::Snapshot>,
    ticks: u64,
    output: Output,

    peers: PeerTable<L>,
    new_peers: NewPeers,
    removals: Removals,
    claims: Claims,
    merges: Merges,

    failover: Failover,
    vote_delay: VoteDelay,
    held_requests: HeldRequests,

    pipeline: Pipeline<E>,
    append_limits: AppendLimits,
    catch_up: CatchUpQueues,
    log_gc: LogGc,
    snapshot_slots: SnapshotSlots,
    admissions: Admissions,

    file_healing: FileHealing,
    stuck_notices: StuckNotices,
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Loads all regions of the store, and divides them among `count` shards, which can run on
    /// different threads. [`shard_of`](crate::shard_of) gives the shard for a region's input, and
    /// the caller must pass on the new peers in each shard's [`Work`].
    ///
    /// A corrupt region does not serve, and is reported by an event of the first
    /// [`run`](Store::run).
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub fn open_shards(
        context: StoreContext<L>,
        engine: E,
        hooks: StoreHooks,
        count: usize,
        now: Instant,
    ) -> Result<Vec<Self>> {
        let meta = Arc::new(StoreMeta::new(context.store_id, count, hooks));

        let mut shards = Vec::new();
        for index in 0..count {
            let shard = Shard::new(&context, meta.clone(), index);
            shards.push(Store::empty(context.clone(), engine.clone(), shard, now)?);
        }

        loading::load_all(&context, &engine, &meta, |region_id, loaded| {
            shards[meta.shard_of(region_id)].add_loaded(loaded);
        })?;

        let is_sound = |store: &Store<E, L>| {
            store.output.events.is_empty() && !store.peers.iter().any(Peer::is_quarantined)
        };
        if shards.iter().all(is_sound) {
            // No region is corrupt, so none needs the remaining snapshot files.
            snapshot::remove_unused(&context.snapshots);
        }
        Ok(shards)
    }

    fn empty(context: StoreContext<L>, engine: E, shard: Shard, now: Instant) -> Result<Self> {
        Ok(Store {
            hasher: Arc::new(|view, region, _| hash_all_data(view, region).map(Some)),
            ticks: 0,
            output: Output::default(),
            peers: PeerTable::new(),
            new_peers: NewPeers::new(&shard),
            removals: Removals::new(&shard),
            claims: Claims::new(&shard),
            merges: Merges::new(&shard),
            failover: Failover::new(&shard, now),
            vote_delay: VoteDelay::new(&shard, &context.log, now),
            held_requests: HeldRequests::new(&shard),
            pipeline: Pipeline::new(&shard),
            append_limits: AppendLimits::new(&shard),
            catch_up: CatchUpQueues::new(&shard),
            log_gc: LogGc::new(&shard),
            snapshot_slots: SnapshotSlots::new(&shard),
            admissions: Admissions::new(&shard),
            file_healing: FileHealing::new(&shard, &engine)?,
            stuck_notices: StuckNotices::new(&shard),
            context,
            engine,
            shard,
        })
    }

    /// Returns the store's peer of a region, unless its persisted state is corrupt.
    pub fn peer(&self, region_id: u64) -> Option<&Peer<L>> {
        self.peers.replica(region_id)
    }

    /// Returns all peers, ordered by region id.
    pub fn peers(&self) -> impl Iterator<Item = &Peer<L>> {
        self.peers.replicas()
    }

    /// Wakes up a region's peer, schedules it for the next round and returns it, for operations
    /// that have no callback.
    pub fn wake(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        self.peers.wake(region_id)
    }

    /// Returns the store's id.
    pub fn store_id(&self) -> u64 {
        self.context.store_id
    }

    /// Returns the state that all shards of the store share.
    pub fn meta(&self) -> &Arc<StoreMeta> {
        self.shard.meta()
    }

    /// Returns the KV engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Sets how replicas are hashed. All stores of a cluster must hash alike.
    pub fn set_hasher(&mut self, hasher: RegionHasher<E::Snapshot>) {
        self.hasher = hasher;
    }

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

        self.peers.check_invariants(&self.shard, now);
        self.claims.check_invariants(&self.peers);
        self.snapshot_slots.check_invariants(&self.peers);
        self.pipeline.check_invariants(&self.peers, &self.log_gc);
        self.failover.check_invariants();
    }
}
