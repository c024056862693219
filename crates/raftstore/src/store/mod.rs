//! All peers of one store, run by one thread.
//!
//! The store takes messages, commands and ticks at any time, and processes them in
//! [`run`](Store::run). It handles region events between two rounds. So regions are created,
//! changed and destroyed while no peer is in a round, and the ranges of the store's regions never
//! overlap.

mod async_apply;
mod election_backoff;
mod failover;
mod held_requests;
mod incoming;
mod log_gc;
mod snapshots;
mod stale_peer;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};

use engine_traits::{KvEngine, WriteOptions};
use kv::region_check::missing_region;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};
use runtime::Instant;

use crate::command::{AdminCommand, ReadCommand, Rejection, RequestContext, WriteCommand};
use crate::output::{Event, Output};
use crate::peer::{ApplyTasks, Peer, StoreContext};
use crate::round::{self, Outcome, Stalled};
use crate::{ApplyTask, Error, Result, snapshot, states};
use failover::{Failover, TURN};
use held_requests::Held;

/// A hibernated region is woken up once in this many ticks. Otherwise a fault that affects only
/// that region would go unnoticed.
const HIBERNATE_CHECK_TICKS: u64 = 300;

/// All peers of one store. It routes their input, runs their Ready rounds, and creates and destroys
/// them.
pub struct Store<E: KvEngine, L: RaftLog> {
    context: StoreContext<L>,
    engine: E,
    /// Boxed, because peers are large and lookups touch only the ids.
    peers: BTreeMap<u64, Box<Peer<L>>>,
    /// Regions with work for the next round.
    awake: BTreeSet<u64>,
    /// The initial messages for regions that a pending split will create, by region.
    initial_messages: BTreeMap<u64, RaftMessage>,
    /// This store does not vote before this time: it has forgotten which leaders it acknowledged
    /// before its restart.
    votes_from: Instant,
    /// The store had a Raft log when it was opened, so it may have acknowledged a leader before.
    is_restarted: bool,
    /// The new first log index of each region, to take effect once the engine is synced.
    compactions: BTreeMap<u64, u64>,
    /// The regions whose current peer is stale and waits to be destroyed.
    stale_peers: BTreeSet<u64>,
    failover: Failover,
    held: Held,
    /// Regions that are not hibernated.
    ticking: BTreeSet<u64>,
    ticks: u64,
    output: Output,
    /// Rounds that wait for free disk space. Nothing else runs until they complete.
    stalled: Vec<Stalled<E::WriteBatch>>,
    /// See [`enable_early_send`](Store::enable_early_send).
    send_early: Option<Box<dyn FnMut(Vec<RaftMessage>) + Send>>,
    /// See [`enable_async_apply`](Store::enable_async_apply).
    submit_apply: Option<Box<dyn FnMut(ApplyTask) + Send>>,
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Loads all regions of the store. A corrupt region does not serve, and is reported by an event
    /// of the first [`run`](Store::run).
    pub fn open(context: StoreContext<L>, engine: E, now: Instant) -> Result<Self> {
        let mut store = Store {
            votes_from: now,
            is_restarted: false,
            context,
            engine,
            peers: BTreeMap::new(),
            awake: BTreeSet::new(),
            initial_messages: BTreeMap::new(),
            compactions: BTreeMap::new(),
            stale_peers: BTreeSet::new(),
            failover: Failover::default(),
            held: Held::default(),
            ticking: BTreeSet::new(),
            ticks: 0,
            output: Output::default(),
            stalled: Vec::new(),
            send_early: None,
            submit_apply: None,
        };
        let mut logs: BTreeSet<u64> = store.context.log.regions().into_iter().collect();
        store.is_restarted = !logs.is_empty();
        if store.is_restarted {
            let config = &store.context.config;
            let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
            store.votes_from = now + config.tick_interval * ticks;
        }
        for state in states::region_states(&store.engine)? {
            let region_id = state.get_region().get_id();
            let has_log = logs.remove(&region_id);
            if state.get_state() == PeerState::Tombstone {
                if has_log {
                    store.finish_removal(state.get_region())?;
                }
                continue;
            }
            if let Some(peer) = store.load(state)? {
                store.insert(peer);
            }
        }
        for region_id in logs {
            store.check_vote(region_id)?;
        }
        if store.output.events.is_empty() {
            // No region is corrupt, so none needs the remaining snapshot files.
            snapshot::remove_unused(&store.context.snapshots);
        }
        Ok(store)
    }

    /// Completes a removal that began before the restart, as the remaining log shows. A log without
    /// entries is instead the vote of a later, uninitialized peer.
    fn finish_removal(&self, region: &Region) -> Result<()> {
        let region_id = region.get_id();
        let state = self.context.log.raft_state(region_id)?;
        if state.is_some_and(|state| state.get_last_index() == 0) {
            return Ok(());
        }
        self.remove_data(region)?;
        self.remove_log(region_id)
    }

    /// Checks that the log of a region without a region state holds only a vote.
    fn check_vote(&mut self, region_id: u64) -> Result<()> {
        let state = self.context.log.raft_state(region_id)?;
        if state.is_some_and(|state| state.get_last_index() == 0) {
            return Ok(());
        }
        self.report(
            region_id,
            "the Raft log has entries, but the region state is missing".to_owned(),
        );
        Ok(())
    }

    /// Loads a peer from its persisted state. Returns `None` if it is corrupt.
    fn load(&mut self, state: RegionLocalState) -> Result<Option<Peer<L>>> {
        match Peer::load(self.context.clone(), &self.engine, state) {
            Ok(peer) => Ok(Some(peer)),
            Err(Error::Corrupt { region_id, what }) => {
                self.report(region_id, what);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn report(&mut self, region_id: u64, what: String) {
        tracing::error!(
            region_id,
            error = what,
            "region is corrupt and does not serve"
        );
        self.output.events.push(Event::Corrupt { region_id, what });
    }

    /// Returns the store's peer of a region.
    pub fn peer(&self, region_id: u64) -> Option<&Peer<L>> {
        self.peers.get(&region_id).map(|peer| &**peer)
    }

    /// Returns all peers, ordered by region id.
    pub fn peers(&self) -> impl Iterator<Item = &Peer<L>> {
        self.peers.values().map(|peer| &**peer)
    }

    /// Returns the store's id.
    pub fn store_id(&self) -> u64 {
        self.context.store_id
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
        match self.wake(region_id) {
            Some(peer) => peer.write(command, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
    }

    /// Submits an admin command to a region.
    pub fn administer(&mut self, region_id: u64, command: AdminCommand, now: Instant) {
        match self.wake(region_id) {
            Some(peer) => peer.administer(command, now),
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
        match self.wake(region_id) {
            Some(peer) => peer.read(read, now),
            None => {
                let error = self.missing(&read.envelope);
                (read.reply)(Err(error));
            }
        }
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
        let is_due = |region_id: &u64| {
            *region_id % HIBERNATE_CHECK_TICKS == self.ticks % HIBERNATE_CHECK_TICKS
        };
        let hibernated = self
            .peers
            .keys()
            .filter(|id| is_due(id) && !self.ticking.contains(id));
        for region_id in hibernated.copied().collect::<Vec<_>>() {
            self.wake(region_id)
                .into_iter()
                .for_each(Peer::check_hibernated);
        }
        // A candidate votes for itself.
        let may_campaign = self.may_vote(now);
        let can_hibernate = self.failover.liveness.is_some();
        for region_id in std::mem::take(&mut self.ticking) {
            let Some(peer) = self.peers.get_mut(&region_id) else {
                continue;
            };
            peer.tick_on_store(now, may_campaign);
            self.output.messages.extend(peer.stale_peer_checks());
            if !can_hibernate || !peer.tick_hibernation() {
                self.ticking.insert(region_id);
            }
            if peer.has_work() {
                self.awake.insert(region_id);
            }
            if may_campaign && let Some(incarnation) = peer.drop_unsupported_leader() {
                // The store's first liveness heartbeat may be in flight. Once it gets support, its
                // leader sends a Raft heartbeat again.
                self.schedule_election(region_id, incarnation.0, Some(incarnation), now + TURN * 3);
            }
        }
    }

    /// Lets leaders send their entries while this store is still writing its log: `send` is called
    /// during [`run`](Store::run). Without it, `run` returns all messages in its output.
    pub fn enable_early_send(&mut self, send: impl FnMut(Vec<RaftMessage>) + Send + 'static) {
        self.send_early = Some(Box::new(send));
    }

    /// Runs rounds until no region can make progress without further input.
    pub fn run(&mut self, now: Instant) -> Result<Output> {
        if self.is_stalled() {
            for stalled in std::mem::take(&mut self.stalled) {
                let regions = stalled.regions.iter().copied().collect();
                self.round(&regions, Some(stalled), now)?;
            }
            if self.is_stalled() {
                return Ok(std::mem::take(&mut self.output));
            }
            tracing::info!("disk space freed, Raft writes resumed");
        }
        self.mark_short_guards(now)?;
        let is_applying = |id: &u64| self.peers.get(id).is_some_and(|peer| peer.is_applying());
        let stale_peers: Vec<_> = self
            .stale_peers
            .extract_if(.., |id| !is_applying(id))
            .collect();
        for region_id in stale_peers {
            self.destroy_stale_peer(region_id)?;
            self.output.events.push(Event::Removed { region_id });
        }
        while !self.awake.is_empty() {
            let awake = std::mem::take(&mut self.awake);
            self.round(&awake, None, now)?;
            if self.is_stalled() {
                break;
            }
        }
        if self.failover.has_new_store {
            self.update_heartbeat_targets(now);
        }
        Ok(std::mem::take(&mut self.output))
    }

    /// Runs a round for `regions`, or the rest of a stalled one.
    fn round(
        &mut self,
        regions: &BTreeSet<u64>,
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<()> {
        // Take the peers out of the map for the round, to avoid iterating over all others.
        let taken = regions.iter().filter_map(|id| self.peers.remove_entry(id));
        let mut taken: Vec<_> = taken.collect();
        let mut peers: Vec<_> = taken.iter_mut().map(|(_, peer)| &mut **peer).collect();
        let done = self.round_of(&mut peers, stalled, now);
        self.peers.extend(taken);
        self.conclude(done?, now)
    }

    fn round_of(
        &mut self,
        peers: &mut [&mut Peer<L>],
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<Output> {
        let mut done = Output::default();
        let mut async_tasks = ApplyTasks::default();
        if self.submit_apply.is_some() {
            async_tasks.min_bytes = Some(self.context.config.apply_apart_bytes);
        }
        let log = &self.context.log;
        let is_new = stalled.is_none();
        let outcome = match stalled {
            None => {
                let mut begun = round::begin(peers, now, &mut done)?;
                let early_messages = std::mem::take(&mut begun.early_messages);
                match &mut self.send_early {
                    // Send early only if no events of earlier rounds are still unpublished.
                    Some(send) if self.output.events.is_empty() && !early_messages.is_empty() => {
                        send(early_messages)
                    }
                    _ => done.messages.extend(early_messages),
                }
                let output = (now, &mut done);
                round::finish(begun, &self.engine, log, peers, output, &mut async_tasks)?
            }
            Some(stalled) => round::resume(stalled, &self.engine, log, peers, (now, &mut done))?,
        };
        match outcome {
            Outcome::Done(more) => self.awake.extend(more),
            Outcome::Stalled(stalled) => {
                if is_new {
                    tracing::warn!("disk full, Raft writes stalled until space is freed");
                    peers.iter_mut().for_each(|peer| peer.stalled());
                }
                self.stalled.push(stalled);
            }
        }
        if let Some(submit) = &mut self.submit_apply {
            async_tasks.tasks.into_iter().for_each(submit);
        }
        Ok(done)
    }

    /// Handles the events of a round and queues its output for the caller.
    fn conclude(&mut self, done: Output, now: Instant) -> Result<()> {
        for event in &done.events {
            self.handle_event(event, now)?;
        }
        self.output.append(done);
        Ok(())
    }

    /// Returns whether the store is stalled on a full disk. Then only reads,
    /// [`keep_leases`](Self::keep_leases) and [`run`](Self::run), which retries, may be called.
    pub fn is_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// Renews the leases of single-voter regions, so that they serve reads while the disk is full.
    pub fn keep_leases(&mut self, now: Instant) {
        self.peers
            .values_mut()
            .for_each(|peer| peer.keep_lease(now));
    }

    fn insert(&mut self, mut peer: Peer<L>) {
        let region_id = peer.region().get_id();
        if peer.region().get_peers().len() == 1 {
            peer.campaign();
        }
        self.awake.insert(region_id);
        self.add(region_id, peer);
    }

    /// Registers a peer. Every peer is added through this function.
    fn add(&mut self, region_id: u64, mut peer: Peer<L>) {
        if let Some(liveness) = &self.failover.liveness {
            peer.enable_liveness(liveness);
        }
        self.failover.note_peers(peer.region());
        self.ticking.insert(region_id);
        self.peers.insert(region_id, Box::new(peer));
    }

    /// Handles the store's part of a region event.
    fn handle_event(&mut self, event: &Event, now: Instant) -> Result<()> {
        match event {
            Event::Split { created, lead, .. } => {
                for region in created {
                    self.split_off(region, *lead, now)?;
                }
            }
            Event::Removed { region_id } => self.destroy_peer(*region_id)?,
            Event::LogCompacted { region_id, first } => {
                self.compactions.insert(*region_id, *first);
            }
            Event::RegionChanged(region) => self.failover.note_peers(region),
            Event::Role { .. } | Event::CaughtUp { .. } | Event::Corrupt { .. } => {}
        }
        Ok(())
    }

    /// Creates the peer of a region that was split from a local one. Its state is in the engine.
    fn split_off(&mut self, region: &Region, lead: bool, now: Instant) -> Result<()> {
        let region_id = region.get_id();
        let own = crate::members::on_store(region, self.context.store_id);
        let newer = self
            .peers
            .get(&region_id)
            .is_some_and(|there| own.is_some_and(|own| there.me().get_id() > own.get_id()));
        if newer {
            // The peer was removed and added again before the split was applied here. The new peer
            // gets its data from a snapshot.
            let mut batch = self.engine.write_batch();
            snapshot::clear(region, &mut batch);
            states::delete_region(&mut batch, region_id);
            self.engine.write(batch, &WriteOptions::SYNCED)?;
            return Ok(());
        }
        let state = states::region_state(&self.engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "region state is missing after split"))?;
        let Some(mut peer) = self.load(state)? else {
            return Ok(());
        };
        if let Some(before) = self.peers.get(&region_id) {
            peer.inherit_vote_guard(before);
        }
        if lead {
            peer.campaign();
        }
        self.insert(peer);
        if lead {
            // The other stores may not have applied the split yet.
            self.schedule_election(region_id, 0, None, now + TURN);
        }
        if let Some(message) = self.initial_messages.remove(&region_id) {
            self.receive(message, now)?;
        }
        Ok(())
    }

    /// Destroys a removed peer. Its log is deleted last: a restart that finds the log repeats the
    /// cleanup.
    fn destroy_peer(&mut self, region_id: u64) -> Result<()> {
        let Some(mut peer) = self.peers.remove(&region_id) else {
            return Ok(());
        };
        // A peer that learns of its removal from others may have been leader and may still have
        // pending requests.
        peer.fail_pending_requests();
        self.awake.remove(&region_id);
        self.stale_peers.remove(&region_id);
        self.compactions.remove(&region_id);
        if !peer.is_initialized() {
            return Ok(());
        }
        self.remove_data(peer.region())?;
        self.remove_log(region_id)
    }

    fn remove_data(&self, region: &Region) -> Result<()> {
        let mut batch = self.engine.write_batch();
        snapshot::clear(region, &mut batch);
        // The sync also persists the region's tombstone.
        Ok(self.engine.write(batch, &WriteOptions::SYNCED)?)
    }

    fn remove_log(&self, region_id: u64) -> Result<()> {
        let mut batch = LogBatch::default();
        batch.push(region_id, LogChange::Remove);
        Ok(self.context.log.write(batch, Durability::Synced)?)
    }
}
