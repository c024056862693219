//! What a follower owes to its leader, and what a leader counts on.
//!
//! A leader reads alone as long as nobody else can be elected. There are two ways to be sure of that.
//!
//! *By rounds of the region.* Who has confirmed a leader votes for nobody else until an election timeout has passed. The
//! library forgets that as soon as it hears of a higher term, and any answer that was long on its way may tell of one. So it is
//! remembered here, and who asks for a vote too early is not answered.
//!
//! *By promises between stores*, where they tell each other that they live (crate `liveness`):
//!
//! 1. A leader says in each of its messages that in this term it counts on nothing else. So whoever hears it owes it nothing
//!    by the first way.
//! 2. A follower is bound by the promise that its store has given to the store of the leader, and tells the leader which one
//!    that is. As long as that promise is kept it neither votes for others nor stands for election, whatever terms it hears
//!    of. It is free when the promise has run out, when the leader releases it, or when it hears of an elected leader.
//! 3. The leader reads alone while promises hold that bind a majority, itself included. It counts on each for a shorter time
//!    than it is kept. A new leader needs the vote of one that was bound, or of the old leader, which has then ended its lease.
//! 4. Before it tells another member to take over, and while the region is cut, it counts on nothing.
//!
//! So a region needs no messages of its own to keep its leader, and when a store dies the others elect new ones for all its
//! regions at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use fail::fail_point;
use kvproto::eraftpb::{Message, MessageType};
use kvproto::metapb;
use kvproto::raft_serverpb::{ExtraMessageType, RaftMessage};
use liveness::{Answer, Backer, Liveness};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use super::notes::Note;
use crate::lease::Footing;
use crate::members;
use crate::output::Output;

/// What binds a follower.
#[derive(Clone, Copy, Debug)]
struct Bond {
    term: u64,
    /// What the leader's store is promised.
    promise: Answer,
}

/// What a peer owes to the leader that it has confirmed last.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allegiance {
    leader_id: u64,
    /// Where that one is, or was until this peer became free.
    store_id: u64,
    /// Which life of that store, as far as it has said so.
    life: u64,
    /// By the first way: for how many more ticks.
    ticks: usize,
    /// By the second.
    bond: Option<Bond>,
    /// The leader wants to know of the bond.
    is_asked: bool,
    /// Somebody has missed the leader.
    doubts: bool,
}

/// What a leader counts on.
#[derive(Default)]
pub(super) struct Backers {
    /// By the members that are bound.
    by: BTreeMap<u64, Backer>,
    /// The lease does not know of them yet.
    has_changed: bool,
}

/// Whether a leader has told the candidate to take over. It has given its lease up before that.
pub(crate) fn was_told_to_lead(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVote
        && message.context == raft::CAMPAIGN_TRANSFER
}

/// The follower.
impl<L: RaftLog> Peer<L> {
    /// Whether a vote for the sender could make a second peer read alone. Who asks in a term that is over hears so.
    pub(super) fn breaks_allegiance(&mut self, message: &Message) -> bool {
        let votes = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if !votes || message.term < self.term() || was_told_to_lead(message) {
            return false;
        }
        if self.allegiance.leader_id == message.from {
            // It asks because it leads no longer. The library would ignore it for an election timeout after its last heartbeat. But
            // a request for this term may be a late one, from before it was elected.
            if self.liveness.is_some() && message.term > self.term() {
                self.be_free();
            }
            return false;
        }
        let is_bound = self.is_bound();
        self.allegiance.doubts |= is_bound;
        self.allegiance.ticks > 0 || is_bound
    }

    /// Whether it must not help anybody else to be elected. If it must not any more, it is free from here on.
    pub(super) fn is_bound(&mut self) -> bool {
        let Some(bond) = self.allegiance.bond else {
            return false;
        };
        fail_point!("raftstore_bond_forgotten", |_| false);
        let liveness = self.liveness.as_ref();
        let kept = liveness.is_some_and(|it| it.keeps(self.allegiance.store_id, bond.promise));
        if !kept {
            self.be_free();
        }
        kept
    }

    /// Its leader can no longer count on it. The library would refuse votes as long as it remembers that leader.
    fn be_free(&mut self) {
        self.allegiance = Allegiance {
            store_id: self.allegiance.store_id,
            life: self.allegiance.life,
            ..Allegiance::default()
        };
        if !self.is_leader() {
            let raft = &mut self.raft.raft;
            raft.election_elapsed = raft.election_elapsed.max(raft.election_timeout());
        }
    }

    /// This store has given up a life of another one. Whether the region's leader was there, and nobody else is known to lead.
    pub(crate) fn is_left_by(&mut self, (store_id, life): (u64, u64)) -> bool {
        let from = (self.allegiance.store_id, self.allegiance.life);
        if self.is_leader() || from != (store_id, life) {
            return false;
        }
        // Who has never told that it is bound is free as well: its leader counts on nothing else.
        let is_free = self.allegiance.ticks == 0 && !self.is_bound();
        if is_free {
            self.be_free();
        }
        is_free
    }

    /// Frees it of a leader whose store is promised nothing, and tells which life of which store that is. No promise would
    /// run out if it died: this store may have just started, and have heard the leader before any of its beats.
    pub(crate) fn leave_unsupported(&mut self) -> Option<(u64, u64)> {
        let Allegiance {
            store_id,
            life,
            bond,
            ..
        } = self.allegiance;
        let is_unbound = self.has_leader() && life != 0 && bond.is_none();
        let liveness = self.liveness.as_ref().filter(|_| is_unbound)?;
        let is_left =
            liveness.promised_to(store_id, life).is_none() && self.is_left_by((store_id, life));
        is_left.then_some((store_id, life))
    }

    /// Whether it has heard of a leader since it became free, or is one.
    pub(crate) fn has_leader(&self) -> bool {
        self.is_leader() || self.allegiance.leader_id != raft::INVALID_ID
    }

    /// The library has taken a message that only a leader sends, and follows that leader.
    pub(super) fn confirm(&mut self, leader: &metapb::Peer, note: Option<Note>) {
        let is_asked = matches!(note, Some(Note::Asks(_)));
        self.allegiance = match (&self.liveness, note) {
            (Some(liveness), Some(Note::Rests(life) | Note::Asks(life))) => {
                let store_id = leader.get_store_id();
                let promise = liveness.promised_to(store_id, life);
                Allegiance {
                    leader_id: leader.get_id(),
                    store_id,
                    life,
                    ticks: 0,
                    bond: promise.map(|promise| Bond {
                        term: self.raft.raft.term,
                        promise,
                    }),
                    is_asked: is_asked || self.allegiance.is_asked,
                    doubts: false,
                }
            }
            _ => Allegiance {
                leader_id: leader.get_id(),
                store_id: leader.get_store_id(),
                ticks: self.context.config.election_ticks,
                ..Allegiance::default()
            },
        };
    }

    /// The leader of that term says that it leads no longer. Whether this follower was bound to it.
    pub(crate) fn release(&mut self, from: &metapb::Peer, term: u64) -> bool {
        let bond = self.allegiance.bond;
        let is_over = bond.is_some_and(|bond| bond.term <= term);
        if is_over && self.allegiance.leader_id == from.get_id() {
            self.be_free();
            return true;
        }
        false
    }

    /// Whether [`ask_leader`](Self::ask_leader) may have a question.
    pub(super) fn has_doubts(&self) -> bool {
        self.allegiance.doubts
    }

    /// Asks the leader that binds it whether it still leads, if there is reason to.
    pub(super) fn ask_leader(&mut self) -> Option<RaftMessage> {
        let doubts = std::mem::take(&mut self.allegiance.doubts);
        let bond = self.allegiance.bond.filter(|_| doubts)?;
        // It may have left the region, and that may be why nobody hears of it.
        let mut leader = metapb::Peer::default();
        leader.set_id(self.allegiance.leader_id);
        leader.set_store_id(self.allegiance.store_id);
        let note = Note::DoesItLead(bond.term);
        Some(told(self.region(), &self.me, &leader, note))
    }

    /// This one comes in the place of another, which may have confirmed a leader's lease a moment ago: then it votes for
    /// nobody else until that is over, either.
    pub(crate) fn keep_allegiance(&mut self, before: &Self) {
        self.allegiance = before.allegiance;
        let (term, leader) = (before.term(), before.raft.raft.leader_id);
        if leader != raft::INVALID_ID && term >= self.term() {
            self.raft.raft.become_follower(term, leader);
            self.set_election_timeout();
        }
    }

    /// A tick has passed. Whether it is bound: then it does not stand for election, and need not hear of its leader.
    pub(super) fn tick_allegiance(&mut self) -> bool {
        self.allegiance.ticks = self.allegiance.ticks.saturating_sub(1);
        if self.is_leader() || !self.is_bound() {
            return false;
        }
        // It has heard of another term, or of nothing for long: something may have gone wrong with the region alone.
        self.allegiance.doubts |= self.raft.raft.leader_id == raft::INVALID_ID
            || self.leaderless > self.context.config.missing_leader_ticks;
        true
    }
}

/// The leader.
impl<L: RaftLog> Peer<L> {
    /// Whether a lease can rest on what stores promise: most members are on stores that know of it, as far as it seems.
    fn can_rest(&self) -> bool {
        let Some(liveness) = &self.liveness else {
            return false;
        };
        let knows = |id: &u64| {
            let member = members::by_id(self.region(), *id);
            member.is_some_and(|it| !liveness.is_foreign(it.get_store_id()))
        };
        let sets = members::voters(self.region());
        sets.iter()
            .all(|set| set.iter().filter(|id| knows(id)).count() * 2 > set.len())
    }

    /// It leads in a new term.
    pub(super) fn begin_lease(&mut self) {
        self.allegiance = Allegiance::default();
        self.backers = Backers {
            by: BTreeMap::new(),
            has_changed: true,
        };
        self.lease.begin_term(self.can_rest());
    }

    /// A leader that counts on rounds of the region looks whether it still has to.
    pub(super) fn try_to_rest(&mut self) {
        if self.is_leader() && !self.lease.rests() && self.can_rest() {
            self.lease.rest();
            self.backers.has_changed = true;
        }
    }

    /// What a member says of itself, in this term.
    pub(super) fn heed_bond(&mut self, from: &metapb::Peer, promise: Answer) {
        let liveness = self.liveness.as_ref();
        let backer = liveness.and_then(|it| it.backer(from.get_store_id(), promise));
        if let Some(backer) = backer {
            self.backers.by.insert(from.get_id(), backer);
            self.backers.has_changed = true;
        }
    }

    /// The members, or what they promise, may be others than before.
    pub(super) fn backers_changed(&mut self) {
        self.backers.has_changed = true;
    }

    /// Lets the lease rest on what is promised now.
    pub(super) fn renew_footing(&mut self) {
        if !self.backers.has_changed || !self.lease.rests() || !self.has_own_entry_applied() {
            return;
        }
        self.backers.has_changed = false;
        let sets = members::voters(self.region()).into_iter().map(|set| {
            let alone = usize::from(set.contains(&self.me.get_id()));
            let backers = set.iter().filter_map(|id| self.backers.by.get(id));
            (set.len() / 2 + 1 - alone, backers.cloned().collect())
        });
        self.lease.rest_on(Footing(sets.collect()));
    }

    /// Whether a member is bound, as far as this leader knows.
    pub(super) fn is_backed_by(&self, peer_id: u64) -> bool {
        let backer = self.backers.by.get(&peer_id);
        backer.is_some_and(|backer| !backer.is_over())
    }

    /// No majority can be reached: it leads no longer, and lets those go who wait for what it has proposed, in this term or before.
    /// Whether it has led.
    pub(crate) fn resign(&mut self, now: Instant) -> bool {
        if self.corrupt || self.is_restoring() {
            return false;
        }
        let has_led = self.is_leader();
        if has_led {
            let term = self.term();
            self.raft.raft.become_follower(term, raft::INVALID_ID);
            self.set_election_timeout();
        }
        // In this order: whoever gets the keys of a proposal next must not read here before it is decided.
        self.lease.end();
        self.proposals.abandon();
        self.release_held(now);
        has_led
    }

    /// It leads no longer, and says so to all: some may be bound and not have told it yet.
    pub(super) fn release_followers(&mut self, led: u64, output: &mut Output) {
        self.backers.by.clear();
        if !self.lease.rests() {
            return;
        }
        let members = self.region().get_peers().iter();
        for member in members.filter(|it| it.get_id() != self.me.get_id()) {
            let released = told(self.region(), &self.me, member, Note::Released(led));
            output.messages.push(released);
        }
    }
}

/// Both.
impl<L: RaftLog> Peer<L> {
    /// What is added to a message of the library.
    pub(super) fn note(&self, message: &Message) -> Option<Note> {
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat if self.lease.rests() => {
                let life = self.liveness.as_ref()?.life();
                let asks = !self.is_backed_by(message.to);
                Some(if asks {
                    Note::Asks(life)
                } else {
                    Note::Rests(life)
                })
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
                if self.allegiance.is_asked && message.to == self.allegiance.leader_id =>
            {
                let bond = self.allegiance.bond.filter(|it| it.term == message.term);
                bond.map(|bond| Note::Bound(bond.promise))
            }
            _ => None,
        }
    }

    /// Its bond was told.
    pub(super) fn note_sent(&mut self, message: &RaftMessage) {
        if matches!(
            Note::from_bytes(message.get_extra_ctx()),
            Some(Note::Bound(_))
        ) {
            self.allegiance.is_asked = false;
        }
    }

    /// Whether it leads, and can, in that term or a later one.
    pub(crate) fn leads_since(&self, term: u64) -> bool {
        self.is_leader() && !self.corrupt && self.term() >= term
    }

    /// Lets all members hear of it.
    pub(crate) fn be_heard(&mut self) {
        self.raft.ping();
    }

    /// Where it learns which stores live.
    pub(crate) fn rely_on(&mut self, liveness: &Arc<Liveness>) {
        self.liveness = Some(liveness.clone());
    }
}

/// A message that is none of the library. Stores that know nothing of notes take it for a wish to be heard of.
pub(crate) fn told(
    region: &metapb::Region,
    from: &metapb::Peer,
    to: &metapb::Peer,
    note: Note,
) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region.get_id());
    message.set_from_peer(from.clone());
    message.set_to_peer(to.clone());
    message.set_region_epoch(region.get_region_epoch().clone());
    let kind = ExtraMessageType::MsgRegionWakeUp;
    message.mut_extra_msg().set_field_type(kind);
    message.set_extra_ctx(note.to_bytes());
    message
}
