//! The peers of one store, or of one of its shards, run by one thread.
//!
//! The store takes messages, commands and ticks at any time, and processes them in
//! [`run`](Store::run). It handles region events between two rounds, so peers are created and
//! destroyed while none is in a round. Shards coordinate through their [`StoreMeta`].

mod append_limits;
mod async_apply;
mod catch_up;
mod consistency;
mod corrupt_files;
mod deferred_deletions;
mod election_backoff;
mod failover;
mod held_requests;
mod hibernate_checks;
mod incoming;
mod invariants;
mod lifecycle;
mod log_gc;
mod merge;
mod open;
mod pipeline;
mod precheck;
mod recovery;
mod rounds;
mod snapshots;
mod stale_peer;
mod stalls;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine_traits::KvEngine;
use kv::region_check::missing_region;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::command::{
    AdminCommand, FollowerRead, IngestCommand, ReadCommand, Rejection, RequestContext, WriteCommand,
};
use crate::output::Output;
use crate::peer::{Peer, StoreContext};
use crate::{RegionHasher, StoreMeta};
use catch_up::CatchUpQueues;
use corrupt_files::FileHealing;
use failover::{Failover, TURN};
use held_requests::Held;
use hibernate_checks::HibernateChecks;
use lifecycle::Lifecycle;
pub use lifecycle::NewPeer;
use log_gc::LogGc;
pub use merge::MergeTask;
use pipeline::Pipeline;
pub use pipeline::{Offload, Work};
use precheck::Admissions;
pub use recovery::RecoveryStep;
use snapshots::SnapshotSlots;
pub(crate) use stale_peer::stale_peer_response;
use stalls::StuckNotices;

/// All peers of one store, or of one of its shards. It routes their input, runs their Ready rounds,
/// and creates and destroys them.
pub struct Store<E: KvEngine, L: RaftLog> {
    context: StoreContext<L>,
    engine: E,
    meta: Arc<StoreMeta>,
    shard: usize,
    /// Boxed, because peers are large and lookups touch only the ids.
    peers: BTreeMap<u64, Box<Peer<L>>>,
    /// Regions with work for the next round.
    awake: BTreeSet<u64>,
    /// Regions that are not hibernated.
    ticking: BTreeSet<u64>,
    hibernate_checks: HibernateChecks,
    ticks: u64,
    lifecycle: Lifecycle,
    failover: Failover,
    held: Held,
    pipeline: Pipeline<E>,
    catch_up: CatchUpQueues,
    log_gc: LogGc,
    snapshot_slots: SnapshotSlots,
    admissions: Admissions,
    file_healing: FileHealing,
    stuck_notices: StuckNotices,
    /// The regions of which an append was dropped since the disk became low on space.
    interrupted_appends: BTreeSet<u64>,
    hasher: RegionHasher<E::Snapshot>,
    output: Output,
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Returns the store's peer of a region, unless its persisted state is corrupt.
    pub fn peer(&self, region_id: u64) -> Option<&Peer<L>> {
        let peer = self.peers.get(&region_id).map(|peer| &**peer);
        peer.filter(|peer| !is_stand_in(peer))
    }

    /// Returns all peers, ordered by region id.
    pub fn peers(&self) -> impl Iterator<Item = &Peer<L>> {
        let peers = self.peers.values().map(|peer| &**peer);
        peers.filter(|peer| !is_stand_in(peer))
    }

    /// Returns the store's id.
    pub fn store_id(&self) -> u64 {
        self.context.store_id
    }

    /// Returns the state that all shards of the store share.
    pub fn meta(&self) -> &Arc<StoreMeta> {
        &self.meta
    }

    /// Returns the KV engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Submits a write to a region.
    pub fn write(&mut self, region_id: u64, command: WriteCommand, now: Instant) {
        if let Some(command) = self.hold_write(region_id, command, now) {
            self.write_now(region_id, command, now);
        }
    }

    fn write_now(&mut self, region_id: u64, command: WriteCommand, now: Instant) {
        match self.serving(region_id) {
            Some(peer) => peer.write(command, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
    }

    /// Submits an admin command to a region.
    pub fn administer(&mut self, region_id: u64, command: AdminCommand, now: Instant) {
        match self.serving(region_id) {
            Some(peer) => peer.administer(command, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
    }

    /// Submits the ingest of staged SSTs to a region.
    pub fn ingest(&mut self, region_id: u64, command: IngestCommand, now: Instant) {
        match self.serving(region_id) {
            Some(peer) => peer.ingest(command, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
    }

    /// Submits a read to a region.
    pub fn read(&mut self, region_id: u64, read: ReadCommand, now: Instant) {
        if let Some(read) = self.hold_read(region_id, read, now) {
            self.read_now(region_id, read, now);
        }
    }

    fn read_now(&mut self, region_id: u64, read: ReadCommand, now: Instant) {
        match self.serving(region_id) {
            Some(peer) => peer.read(read, now),
            None => {
                let error = self.missing(&read.envelope);
                (read.reply)(Err(error));
            }
        }
    }

    /// Submits a read that a follower may serve.
    pub fn follower_read(&mut self, region_id: u64, read: FollowerRead, now: Instant) {
        match self.serving(region_id) {
            Some(peer) => peer.follower_read(read, now),
            None => self.read(region_id, read.read, now),
        }
    }

    /// Like [`wake`](Self::wake), but a quarantined peer counts as missing.
    fn serving(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        self.wake(region_id).filter(|peer| !peer.is_quarantined())
    }

    fn missing(&self, context: &RequestContext) -> Rejection {
        missing_region(self.context.store_id, &context.ctx).into()
    }

    /// Wakes up a region's peer, schedules it for the next round and returns it, for operations
    /// that have no callback.
    pub fn wake(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        let peer = self.peers.get_mut(&region_id)?;
        self.awake.insert(region_id);
        self.ticking.insert(region_id);
        Some(peer)
    }

    /// Ticks all regions that are not hibernated.
    pub fn tick(&mut self, now: Instant) {
        self.ticks += 1;
        self.update_heartbeat_targets(now);
        self.tick_corrupt_files(now);
        self.retry_removals();
        self.expire_admissions();
        self.report_stalls();
        let period = self.hibernate_checks.period();
        let due = self.hibernate_checks.due(self.ticks);
        let hibernated = due.filter(|id| !self.ticking.contains(id));
        for region_id in hibernated.collect::<Vec<_>>() {
            if let Some(peer) = self.wake(region_id) {
                peer.check_hibernated(period as usize);
            }
        }
        // A candidate votes for itself.
        let may_campaign = self.may_vote(now);
        let can_hibernate = self.failover.liveness.is_some();
        for region_id in std::mem::take(&mut self.ticking) {
            let Some(peer) = self.peers.get_mut(&region_id) else {
                continue;
            };
            peer.tick_on_store(now, may_campaign && !self.failover.defers(region_id, now));
            if peer.misses_leader() {
                self.output
                    .messages
                    .extend(stale_peer::checks_for_peers(peer));
                self.meta
                    .queue_stale_peer_check(stale_peer::check_for_pd(peer));
            }
            if !can_hibernate || !peer.tick_hibernation() {
                self.ticking.insert(region_id);
            }
            if peer.has_work() || peer.is_merge_due() {
                self.awake.insert(region_id);
            }
            if may_campaign && let Some(incarnation) = peer.drop_unsupported_leader() {
                // The store's first liveness heartbeat may be in flight. Once it gets support, its
                // leader sends a Raft heartbeat again.
                self.schedule_election(region_id, incarnation.0, Some(incarnation), now + TURN * 3);
            }
        }
    }
}

/// Returns whether a peer only stands in for a replica that has no usable state.
fn is_stand_in<L: RaftLog>(peer: &Peer<L>) -> bool {
    let (applied_index, _) = peer.applied();

    peer.is_quarantined() && applied_index == 0
}
