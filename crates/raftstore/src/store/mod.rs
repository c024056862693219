//! All replicas of one store, run by one thread.
//!
//! It takes messages, commands and ticks at any time, and carries everything out in [`run`](Store::run). What a region
//! wants from the store happens between two rounds, so regions appear, change and go while no peer is in the middle of
//! something, and the ranges of the store's regions never overlap.

mod apart;
mod cut_off;
mod held;
mod incoming;
mod lives;
mod lost;
mod snapshots;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};

use engine_traits::{KvEngine, WriteOptions};
use kv::region_check::missing_region;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};
use runtime::Instant;

use crate::command::{AdminCommand, Envelope, ReadCommand, Refusal, WriteCommand};
use crate::output::{Event, Output};
use crate::peer::{Apart, Peer, StoreContext};
use crate::round::{self, Outcome, Stalled};
use crate::{ApplyTask, Error, Result, snapshot, states};
use held::Held;
use lives::{Lives, TURN};

/// After so many ticks a region that sleeps is heard of: what went wrong with it alone would never be noticed otherwise.
const STIR_TICKS: u64 = 300;

/// See the module.
pub struct Store<E: KvEngine, L: RaftLog> {
    context: StoreContext<L>,
    engine: E,
    /// Large, and looked through by their ids.
    peers: BTreeMap<u64, Box<Peer<L>>>,
    /// Regions with something to do in the next round.
    awake: BTreeSet<u64>,
    /// The first messages for regions that a split will bring here, by region.
    early: BTreeMap<u64, RaftMessage>,
    /// Before that moment this store votes for nobody: it does not remember whom it has heard of before it started.
    votes_from: Instant,
    /// Where the logs of regions may begin, as soon as the engine is synced.
    compactions: BTreeMap<u64, u64>,
    /// Replicas that were told that they are none any more.
    buried: BTreeSet<u64>,
    lives: Lives,
    held: Held,
    /// Regions that are not asleep.
    ticking: BTreeSet<u64>,
    ticks: u64,
    output: Output,
    /// Rounds that wait for room on the disk. Until then nothing else happens.
    stalled: Vec<Stalled<E::WriteBatch>>,
    /// See [`send_ahead`](Store::send_ahead).
    ahead: Option<Box<dyn FnMut(Vec<RaftMessage>) + Send>>,
    /// See [`apply_apart`](Store::apply_apart).
    apart: Option<Box<dyn FnMut(ApplyTask) + Send>>,
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Loads all regions that the store has. One that is corrupt does not serve, and is told by an event of the first
    /// [`run`](Store::run).
    pub fn open(context: StoreContext<L>, engine: E, now: Instant) -> Result<Self> {
        let mut store = Store {
            votes_from: now,
            context,
            engine,
            peers: BTreeMap::new(),
            awake: BTreeSet::new(),
            early: BTreeMap::new(),
            compactions: BTreeMap::new(),
            buried: BTreeSet::new(),
            lives: Lives::default(),
            held: Held::default(),
            ticking: BTreeSet::new(),
            ticks: 0,
            output: Output::default(),
            stalled: Vec::new(),
            ahead: None,
            apart: None,
        };
        let mut logs: BTreeSet<u64> = store.context.log.regions().into_iter().collect();
        // Whoever has a log may have promised something.
        if !logs.is_empty() {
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
            // Every region has what it needs; what is left came too late for one.
            snapshot::forget(&store.context.snapshots);
        }
        Ok(store)
    }

    /// A removal was begun before the restart if there is still a log. What has no entries is the vote of a later replica
    /// that waited for its data.
    fn finish_removal(&self, region: &Region) -> Result<()> {
        let region_id = region.get_id();
        let state = self.context.log.raft_state(region_id)?;
        if state.is_some_and(|state| state.get_last_index() == 0) {
            return Ok(());
        }
        self.remove_data(region)?;
        self.remove_log(region_id)
    }

    /// Without a region's state there can be nothing but a vote.
    fn check_vote(&mut self, region_id: u64) -> Result<()> {
        let state = self.context.log.raft_state(region_id)?;
        if state.is_some_and(|state| state.get_last_index() == 0) {
            return Ok(());
        }
        self.report(
            region_id,
            "it has a log, but its state is missing".to_owned(),
        );
        Ok(())
    }

    /// A replica from what is stored of it; none if that cannot be right.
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
            "the region is corrupt, and does not serve"
        );
        self.output.events.push(Event::Corrupt { region_id, what });
    }

    /// The store's replica of a region.
    pub fn peer(&self, region_id: u64) -> Option<&Peer<L>> {
        self.peers.get(&region_id).map(|peer| &**peer)
    }

    /// All replicas, in the order of their regions' ids.
    pub fn peers(&self) -> impl Iterator<Item = &Peer<L>> {
        self.peers.values().map(|peer| &**peer)
    }

    /// The store's id.
    pub fn store_id(&self) -> u64 {
        self.context.store_id
    }

    /// The engine with the data.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Takes a write for a region.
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

    /// Takes a change of a region.
    pub fn administer(&mut self, region_id: u64, command: AdminCommand, now: Instant) {
        match self.wake(region_id) {
            Some(peer) => peer.administer(command, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
    }

    /// Takes a read of a region.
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

    fn missing(&self, envelope: &Envelope) -> Refusal {
        missing_region(self.context.store_id, &envelope.ctx).into()
    }

    /// A region's replica, which is looked at in the next round: for orders that have no answer.
    pub fn wake(&mut self, region_id: u64) -> Option<&mut Peer<L>> {
        let peer = self.peers.get_mut(&region_id)?;
        self.awake.insert(region_id);
        self.ticking.insert(region_id);
        Some(peer)
    }

    /// A tick has passed for all regions.
    pub fn tick(&mut self, now: Instant) {
        self.ticks += 1;
        self.choose_neighbours(now);
        let stirs = |region_id: &u64| *region_id % STIR_TICKS == self.ticks % STIR_TICKS;
        let asleep = self
            .peers
            .keys()
            .filter(|id| stirs(id) && !self.ticking.contains(id));
        for region_id in asleep.copied().collect::<Vec<_>>() {
            self.wake(region_id).into_iter().for_each(Peer::stir);
        }
        // Who stands for election votes for itself.
        let may_stand = self.may_vote(now);
        let can_sleep = self.lives.liveness.is_some();
        for region_id in std::mem::take(&mut self.ticking) {
            let Some(peer) = self.peers.get_mut(&region_id) else {
                continue;
            };
            peer.tick(now);
            self.output.messages.extend(peer.ask_whether_member());
            if !can_sleep || !peer.falls_asleep() {
                self.ticking.insert(region_id);
            }
            if peer.has_work() {
                self.awake.insert(region_id);
            }
            if may_stand && let Some(life) = peer.leave_unsupported() {
                // Its first beat may be on the way. When that is answered it lets itself be heard again.
                self.vacate(region_id, life.0, Some(life), now + TURN * 3);
            }
        }
    }

    /// Lets leaders' entries leave while the log of this store is still being written: `send` is called in the middle of
    /// [`run`](Store::run). Without it everything that is to be sent comes back from there.
    pub fn send_ahead(&mut self, send: impl FnMut(Vec<RaftMessage>) + Send + 'static) {
        self.ahead = Some(Box::new(send));
    }

    /// Carries out what was taken, until nothing is left that can be done without others.
    pub fn run(&mut self, now: Instant) -> Result<Output> {
        if self.is_stalled() {
            for stalled in std::mem::take(&mut self.stalled) {
                let regions = stalled.regions.iter().copied().collect();
                self.round(&regions, Some(stalled), now)?;
            }
            if self.is_stalled() {
                return Ok(std::mem::take(&mut self.output));
            }
            tracing::info!("the disk has room again");
        }
        self.note_brief_promises(now)?;
        let is_away = |id: &u64| self.peers.get(id).is_some_and(|peer| peer.is_away());
        let buried: Vec<_> = self.buried.extract_if(.., |id| !is_away(id)).collect();
        for region_id in buried {
            self.bury(region_id)?;
            self.output.events.push(Event::Removed { region_id });
        }
        while !self.awake.is_empty() {
            let awake = std::mem::take(&mut self.awake);
            self.round(&awake, None, now)?;
            if self.is_stalled() {
                break;
            }
        }
        if self.lives.has_new_neighbour {
            self.choose_neighbours(now);
        }
        Ok(std::mem::take(&mut self.output))
    }

    /// Takes regions through a round, or through the rest of one.
    fn round(
        &mut self,
        regions: &BTreeSet<u64>,
        stalled: Option<Stalled<E::WriteBatch>>,
        now: Instant,
    ) -> Result<()> {
        // Taken out meanwhile: there may be very many others to pass over.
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
        let mut apart = Apart::default();
        if self.apart.is_some() {
            apart.least_bytes = Some(self.context.config.apply_apart_bytes);
        }
        let log = &self.context.log;
        let is_new = stalled.is_none();
        let outcome = match stalled {
            None => {
                let mut begun = round::begin(peers, now, &mut done)?;
                let ahead = std::mem::take(&mut begun.ahead);
                match &mut self.ahead {
                    // What earlier rounds have changed is not known to everybody here yet.
                    Some(send) if self.output.events.is_empty() && !ahead.is_empty() => send(ahead),
                    _ => done.messages.extend(ahead),
                }
                let output = (now, &mut done);
                round::finish(begun, &self.engine, log, peers, output, &mut apart)?
            }
            Some(stalled) => round::resume(stalled, &self.engine, log, peers, (now, &mut done))?,
        };
        match outcome {
            Outcome::Done(more) => self.awake.extend(more),
            Outcome::Stalled(stalled) => {
                if is_new {
                    tracing::warn!("the disk has no room for what regions have decided");
                    peers.iter_mut().for_each(|peer| peer.stalled());
                }
                self.stalled.push(stalled);
            }
        }
        if let Some(give) = &mut self.apart {
            apart.tasks.into_iter().for_each(give);
        }
        Ok(done)
    }

    /// Does what regions want of the store after a round, and keeps the rest for whoever runs it.
    fn conclude(&mut self, done: Output, now: Instant) -> Result<()> {
        for event in &done.events {
            self.heed(event, now)?;
        }
        self.output.append(done);
        Ok(())
    }

    /// Whether the disk is full. Then only [`run`](Self::run), which tries again, and [`keep_leases`](Self::keep_leases)
    /// may be called, and reads.
    pub fn is_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// Lets regions without other members be read while the disk is full.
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

    /// Every replica comes here by this way.
    fn add(&mut self, region_id: u64, mut peer: Peer<L>) {
        if let Some(liveness) = &self.lives.liveness {
            peer.rely_on(liveness);
        }
        self.lives.note_members(peer.region());
        self.ticking.insert(region_id);
        self.peers.insert(region_id, Box::new(peer));
    }

    /// Does what a region wants of the store.
    fn heed(&mut self, event: &Event, now: Instant) -> Result<()> {
        match event {
            Event::Split { created, lead, .. } => {
                for region in created {
                    self.split_off(region, *lead, now)?;
                }
            }
            Event::Removed { region_id } => self.forget(*region_id)?,
            Event::LogCompacted { region_id, first } => {
                self.compactions.insert(*region_id, *first);
            }
            Event::RegionChanged(region) => self.lives.note_members(region),
            Event::Role { .. } | Event::CaughtUp { .. } | Event::Corrupt { .. } => {}
        }
        Ok(())
    }

    /// A region was cut off from one of this store; its state is in the engine.
    fn split_off(&mut self, region: &Region, lead: bool, now: Instant) -> Result<()> {
        let region_id = region.get_id();
        let own = crate::members::on_store(region, self.context.store_id);
        let newer = self
            .peers
            .get(&region_id)
            .is_some_and(|there| own.is_some_and(|own| there.me().get_id() > own.get_id()));
        if newer {
            // This replica was removed elsewhere and added again before the split came here: the new one gets its data
            // by a snapshot.
            let mut batch = self.engine.write_batch();
            snapshot::clear(region, &mut batch);
            states::delete_region(&mut batch, region_id);
            self.engine.write(batch, &WriteOptions::SYNCED)?;
            return Ok(());
        }
        let state = states::region_state(&self.engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "it was cut off and has no state"))?;
        let Some(mut peer) = self.load(state)? else {
            return Ok(());
        };
        if let Some(before) = self.peers.get(&region_id) {
            peer.keep_allegiance(before);
        }
        if lead {
            peer.campaign();
        }
        self.insert(peer);
        if lead {
            // The others may not have cut it off yet.
            self.vacate(region_id, 0, None, now + TURN);
        }
        if let Some(message) = self.early.remove(&region_id) {
            self.receive(message, now)?;
        }
        Ok(())
    }

    /// The replica was removed. Its log goes last: a start that finds it does the rest again.
    fn forget(&mut self, region_id: u64) -> Result<()> {
        let Some(mut peer) = self.peers.remove(&region_id) else {
            return Ok(());
        };
        // One that learns of its removal from others may have led before, and not have answered everybody yet.
        peer.dismiss();
        self.awake.remove(&region_id);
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
        // With that the region's state is on the disk, too, which says that it was removed.
        Ok(self.engine.write(batch, &WriteOptions::SYNCED)?)
    }

    fn remove_log(&self, region_id: u64) -> Result<()> {
        let mut batch = LogBatch::default();
        batch.push(region_id, LogChange::Remove);
        Ok(self.context.log.write(batch, Durability::Synced)?)
    }
}
