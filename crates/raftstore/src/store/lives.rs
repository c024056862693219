//! What a store makes of it that other stores die and return.
//!
//! When a store is given up, all regions that were led there need another leader, and every member notices at the same moment.
//! If all stood for election they would split the votes. So they stand one after the other, in an order that each of them
//! knows and that differs from region to region; and only when enough stores have given that one up, or nobody could win.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use fail::fail_point;
use keys::BRIEF_PROMISES_KEY;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use liveness::{Liveness, PROMISE_MAX};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::cut_off::CutOff;
use crate::peer::{Note, mix, told};
use crate::{Result, members};

/// How much later the next member stands for election, and at least the same one again.
pub(super) const TURN: Duration = Duration::from_millis(150);

/// When a region is looked at again whose members have not given its leader up yet. News come earlier.
const LATER: Duration = Duration::from_secs(1);

/// A region has no leader, as far as this store knows.
#[derive(Debug)]
struct Vacancy {
    /// The store that has led it, and in which life. None: its leader has said itself that it leads no longer.
    given_up: Option<(u64, u64)>,
    /// Not earlier this store's member stands for election.
    turn: Instant,
    /// When that is looked at next.
    next: Instant,
    /// How often it has stood.
    attempts: u32,
}

/// See the module.
#[derive(Default)]
pub(super) struct Lives {
    pub(super) liveness: Option<Arc<Liveness>>,
    pub(super) cut_off: CutOff,
    vacancies: BTreeMap<u64, Vacancy>,
    /// Until when some replica may still owe a leader its votes for an election timeout.
    long_until: Option<Instant>,
    /// Whether [`keys::BRIEF_PROMISES_KEY`] is on the disk.
    is_brief: bool,
    /// Members have come or gone since the others were chosen whose support is asked for.
    moved: bool,
    /// The stores that had members then, with this one.
    neighbours: BTreeSet<u64>,
    /// A member is on none of them. That cannot wait for a tick: a leader whose store asks for no support is taken for dead.
    pub(super) has_new_neighbour: bool,
}

impl Lives {
    /// A region has come to this store, or may have other members.
    pub(super) fn note_members(&mut self, region: &Region) {
        self.moved = true;
        let mut stores = region.get_peers().iter().map(|it| it.get_store_id());
        self.has_new_neighbour |= stores.any(|it| !self.neighbours.contains(&it));
    }

    /// Whether a region has had no leader when somebody looked last.
    pub(super) fn is_vacant(&self, region_id: u64) -> bool {
        self.vacancies.contains_key(&region_id)
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// From now on regions go by which stores live, as `liveness` knows. To be called before the store has anything else to
    /// do, with the time at which it was opened.
    pub fn rely_on(&mut self, liveness: &Arc<Liveness>, opened: Instant) -> Result<()> {
        self.lives.liveness = Some(liveness.clone());
        self.lives.moved = true;
        self.choose_neighbours(opened);
        self.lives.is_brief = self.engine.get(Cf::Raft, BRIEF_PROMISES_KEY)?.is_some();
        if self.lives.is_brief {
            // What it has forgotten cannot have been more.
            self.votes_from = self.votes_from.min(opened + PROMISE_MAX);
        }
        self.lives.long_until = Some(self.votes_from);
        for peer in self.peers.values_mut() {
            peer.rely_on(liveness);
        }
        // Leaders elsewhere hear of it that this store is back, and are heard here soon. If there is none, nobody else may
        // miss it: all stores may have started together.
        let from = self.votes_from + TURN * 2;
        let regions: Vec<_> = self.peers.keys().copied().collect();
        for region_id in regions {
            self.vacate(region_id, 0, None, from);
        }
        Ok(())
    }

    /// A leader writes that counts on the region alone. Its followers owe it more than the store would remember after a
    /// restart, which has to be on the disk before. Whether it is.
    pub(super) fn may_promise_long(&mut self, now: Instant) -> Result<bool> {
        if self.lives.is_brief {
            let mut batch = self.engine.write_batch();
            batch.delete(Cf::Raft, BRIEF_PROMISES_KEY);
            match self.engine.write(batch, &WriteOptions::SYNCED) {
                Err(engine_traits::Error::NoSpace(_)) => return Ok(false),
                written => written?,
            }
            self.lives.is_brief = false;
        }
        let config = &self.context.config;
        let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
        // Ticks may be late.
        let until = now + config.tick_interval.saturating_mul(ticks).saturating_mul(2);
        self.lives.long_until = self.lives.long_until.max(Some(until));
        Ok(true)
    }

    /// Notes that nothing is owed to anybody for longer than stores promise each other.
    pub(super) fn note_brief_promises(&mut self, now: Instant) -> Result<()> {
        let is_over = self.lives.long_until.is_some_and(|until| until <= now);
        if self.lives.liveness.is_none() || self.lives.is_brief || !is_over {
            return Ok(());
        }
        let mut batch = self.engine.write_batch();
        batch.put(Cf::Raft, BRIEF_PROMISES_KEY, b"1");
        match self.engine.write(batch, &WriteOptions::SYNCED) {
            // It is tried again.
            Err(engine_traits::Error::NoSpace(_)) => return Ok(()),
            written => written?,
        }
        self.lives.is_brief = true;
        Ok(())
    }

    /// Something has changed in what stores promise each other.
    pub fn heed_liveness(&mut self, now: Instant) {
        let Some(liveness) = &self.lives.liveness else {
            return;
        };
        let news = liveness.news();
        fail_point!("raftstore_death_unnoticed", |_| ());
        self.lives.cut_off.heed(&news.changed, liveness, now);
        let mut left = Vec::new();
        for (region_id, peer) in &mut self.peers {
            peer.give_up_hopeless_transfer();
            let leaver = news.given_up.iter().find(|it| peer.is_left_by(**it));
            if let Some(life) = leaver {
                left.push((*region_id, *life));
            }
            let members = peer.region().get_peers().iter();
            let is_concerned = |store_id| news.changed.contains(&store_id);
            if peer.is_leader() && members.map(|it| it.get_store_id()).any(is_concerned) {
                // Who is bound by what was promised before has to say by what it is bound now.
                peer.be_heard();
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
        }
        for (store_id, life) in &news.given_up {
            let regions = left.iter().filter(|(_, from)| from == &(*store_id, *life));
            let regions = regions.count();
            tracing::info!(
                store_id,
                regions,
                "a store is silent, and is given up; its regions get other leaders"
            );
        }
        for (region_id, life) in left {
            self.vacate(region_id, life.0, Some(life), now);
        }
        for vacancy in self.lives.vacancies.values_mut() {
            if vacancy.attempts == 0 {
                vacancy.next = vacancy.turn;
            }
        }
        self.fill_vacancies(now);
    }

    /// The leader on another store is gone, or there has been none yet. Members of this region stand for election from `from` on.
    pub(super) fn vacate(
        &mut self,
        region_id: u64,
        store_id: u64,
        given_up: Option<(u64, u64)>,
        from: Instant,
    ) {
        if self.lives.liveness.is_none() {
            return;
        }
        let own = self.context.store_id;
        let Some(peer) = self.wake(region_id) else {
            return;
        };
        let rank = rank(peer.region(), own, store_id);
        let turn = from + TURN * rank;
        let vacancy = Vacancy {
            given_up,
            turn,
            next: turn,
            attempts: 0,
        };
        self.lives.vacancies.insert(region_id, vacancy);
    }

    /// When [`fill_vacancies`](Self::fill_vacancies) has something to do next.
    pub fn next_vacancy(&self) -> Option<Instant> {
        let next = self.lives.vacancies.values().map(|it| it.next);
        let next = next.chain(self.lives.cut_off.next_end());
        next.chain(self.held.next_end()).min()
    }

    /// Lets members stand for election whose turn it is, and leaders resign whose store is cut off.
    pub fn fill_vacancies(&mut self, now: Instant) {
        let Some(liveness) = self.lives.liveness.clone() else {
            return;
        };
        self.resign_where_cut_off(&liveness, now);
        let mut vacancies = std::mem::take(&mut self.lives.vacancies);
        vacancies.retain(|region_id, vacancy| {
            if vacancy.next > now {
                return true;
            }
            let Some(peer) = self.peers.get_mut(region_id) else {
                return false;
            };
            if peer.leads_in_vain() {
                // Its first entry, or the answer to it, may be lost: nobody would miss it before the next heartbeat.
                peer.be_heard();
                self.awake.insert(*region_id);
                vacancy.next = now + TURN + luck(*region_id, now);
                return true;
            }
            if peer.has_leader() {
                return false;
            }
            let given_up = |id: &u64| {
                let member = members::by_id(peer.region(), *id);
                let store_id = member.map(|it| it.get_store_id());
                vacancy
                    .given_up
                    .is_none_or(|life| store_id.is_some_and(|it| liveness.has_given_up(it, life)))
            };
            let sets = members::voters(peer.region());
            let mut sets = sets.iter();
            if !sets.all(|set| set.iter().filter(|id| given_up(id)).count() * 2 > set.len()) {
                vacancy.next = now + LATER;
                return true;
            }
            if peer.can_lead() {
                peer.campaign();
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
            if self.lives.cut_off.leaves_no_majority(peer.region()) {
                // Most likely nobody has heard it. News of the others give it another turn at once.
                vacancy.attempts = 0;
                vacancy.next = now + LATER;
                return true;
            }
            vacancy.attempts += 1;
            vacancy.next = now + TURN + luck(*region_id, now);
            true
        });
        self.lives.vacancies = vacancies;
        self.release_held(now);
    }

    /// Takes what a member says outside of Raft.
    pub(super) fn receive_note(&mut self, message: &RaftMessage, now: Instant) {
        let region_id = message.get_region_id();
        let (from, to) = (message.get_from_peer(), message.get_to_peer());
        let note = Note::from_bytes(message.get_extra_ctx());
        match note {
            Some(Note::DoesItLead(term)) => {
                let peer = self.peers.get(&region_id);
                if peer.is_some_and(|it| it.me().get_id() == to.get_id() && it.leads_since(term)) {
                    self.wake(region_id)
                        .into_iter()
                        .for_each(|it| it.be_heard());
                    return;
                }
                let mut region = Region::default();
                region.set_id(region_id);
                region.set_region_epoch(message.get_region_epoch().clone());
                let released = told(&region, to, from, Note::Released(term));
                self.output.messages.push(released);
            }
            Some(Note::Released(term)) => {
                let peer = self.peers.get_mut(&region_id);
                let peer = peer.filter(|it| it.me().get_id() == to.get_id());
                if peer.is_some_and(|it| it.release(from, term)) {
                    // Most likely it has heard of the next one, who will be heard here soon.
                    self.vacate(region_id, from.get_store_id(), None, now + TURN * 2);
                }
            }
            _ => {}
        }
    }

    /// Asks those stores for their support that share regions with this one.
    pub(super) fn choose_neighbours(&mut self, now: Instant) {
        self.lives.has_new_neighbour = false;
        if !std::mem::take(&mut self.lives.moved) {
            return;
        }
        if let Some(liveness) = &self.lives.liveness {
            let members = self.peers.values().flat_map(|it| it.region().get_peers());
            let stores: BTreeSet<_> = members.map(|it| it.get_store_id()).collect();
            let is_other = |store_id: &&u64| **store_id != self.context.store_id;
            liveness.ask_only(&stores.iter().filter(is_other).copied().collect::<Vec<_>>());
            for new in stores.difference(&self.lives.neighbours).filter(is_other) {
                self.lives.cut_off.await_first_answer(*new, now);
            }
            self.lives.neighbours = stores;
        }
    }
}

/// So that members who have met do not meet again.
fn luck(region_id: u64, now: Instant) -> Duration {
    Duration::from_millis(mix(region_id ^ now.as_nanos()) % TURN.as_millis() as u64)
}

/// How many members stand for election before that of a store, when another store has given the leadership up.
fn rank(region: &Region, store_id: u64, left: u64) -> u32 {
    let place = |store_id: u64| mix(region.get_id() ^ mix(store_id));
    let voters = members::voters(region).into_iter().flatten();
    let stores = voters.filter_map(|id| members::by_id(region, id));
    let stores: BTreeSet<_> = stores.map(|it| it.get_store_id()).collect();
    let before = stores
        .into_iter()
        .filter(|it| *it != left && place(*it) < place(store_id));
    u32::try_from(before.count()).unwrap_or(u32::MAX)
}
