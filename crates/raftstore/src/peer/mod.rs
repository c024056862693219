//! One replica of one region: the Raft library, what waits for it, and the data that it governs.
//!
//! A peer has no thread, reads no clock and does no IO but through the engine and the log that a round hands it. [`run`](crate::round::run)
//! takes it through rounds:
//!
//! 1. It takes messages, commands and ticks. Nothing happens yet but in memory.
//! 2. `begin_round`: what was gathered is proposed. What has to be written to the log goes into
//!    one batch with that of other peers. A leader's entries can leave for its followers already now (`ahead`).
//! 3. The batch is written, and synced if a peer has promised something. Votes and answers leave only after that
//!    (`written`).
//! 4. What is committed by then is applied: the changes of all peers go into one batch of the engine, which need not be
//!    synced, since the log has them. Large ones can be given to somebody else (`apart`).
//! 5. `end_round`: callers are answered, reads that waited look at the data.
//!
//! In between nothing else touches the peer, so the library's "persisted" is never ahead of the disk.

mod ahead;
mod allegiance;
mod apart;
mod compaction;
mod gathered;
mod membership;
mod messages;
mod notes;
mod proposals;
mod propose;
mod reads;
mod report;
mod restore;
mod sending;
mod sleep;
mod status;
mod transfer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use engine_traits::KvEngine;
use fail::fail_point;
use kvproto::eraftpb::{Entry, HardState};
use kvproto::raft_serverpb::{RaftLocalState, RaftMessage, RegionLocalState};
use kvproto::{kvrpcpb, metapb};
use liveness::Liveness;
use raft::{RawNode, Ready, StateRole};
use raft_log_engine::{LogBatch, LogChange, RaftLog};
use runtime::Instant;

use crate::apply::{Apply, Outcome};
use crate::command::{Done, ReadView, WriteCommand};
use crate::lease::Lease;
use crate::log::{Position, RegionLog, SnapshotTask};
use crate::output::{Event, Output};
use crate::snapshot::{self, SnapshotFiles};
use crate::{Config, Error, Result, SharedLease, members, refusals, states};
use allegiance::{Allegiance, Backers};
pub(crate) use allegiance::{told, was_told_to_lead};
pub(crate) use apart::Apart;
use apart::Decided;
use gathered::Gathered;
pub(crate) use messages::{is_initial, is_of_leader};
pub(crate) use notes::Note;
use proposals::Proposals;
use reads::Reads;
use restore::{Incoming, Restoring};
use sleep::Quiet;
pub use status::{MemberStatus, PeerStatus};

/// What all peers of a store share.
#[derive(Clone)]
pub struct StoreContext<L> {
    /// The store's id.
    pub store_id: u64,
    /// Settings.
    pub config: Arc<Config>,
    /// The Raft logs.
    pub log: L,
    /// From which election timeouts are drawn, so that a run can be repeated.
    pub seed: u64,
    /// Where received snapshots are kept while they replace what is here, a folder for each region. It is the store's
    /// alone.
    pub snapshots: PathBuf,
}

impl<L> StoreContext<L> {
    pub(crate) fn restoring_folder(&self, region_id: u64) -> PathBuf {
        self.snapshots.join(region_id.to_string())
    }
}

/// See the module.
pub struct Peer<L: RaftLog> {
    context: StoreContext<L>,
    me: metapb::Peer,
    raft: RawNode<RegionLog<L>>,
    apply: Apply,
    lease: Lease,
    gathered: Gathered,
    proposals: Proposals,
    /// A proposal that changes the region's range and is not applied yet.
    changing: Option<Position>,
    /// Writes that wait for that.
    held: Vec<WriteCommand>,
    reads: Reads,
    /// Peers that are not (or no longer) in the region as it is here, but have written to this one.
    correspondents: BTreeMap<u64, metapb::Peer>,
    round: RoundState,
    decided: Decided,
    /// How often it has stood for election, and lost.
    elections: u64,
    /// The Raft state of the last round.
    saved: HardState,
    /// For how many ticks a leader has heard nothing of each member.
    silence: BTreeMap<u64, usize>,
    /// The term in which it leads, as others were told.
    led: Option<u64>,
    /// Members that wait for a snapshot, while this one leads.
    waiting: usize,
    /// A member that counted as down was heard, and that is not told yet.
    has_returned: bool,
    /// Ticks since it has heard of a leader.
    leaderless: usize,
    allegiance: Allegiance,
    backers: Backers,
    quiet: Quiet,
    /// Which stores live, where they tell each other.
    liveness: Option<Arc<Liveness>>,
    /// Ticks for which another one is awaited to take over.
    awaited: usize,
    /// Data of snapshots whose messages the library has still to send, by the last entry that they contain.
    outgoing: BTreeMap<u64, SnapshotFiles>,
    /// A snapshot whose message the library has not looked at yet.
    incoming: Option<Box<Incoming>>,
    /// A snapshot that is replacing what is here. Until then it does nothing else.
    restoring: Option<Box<Restoring>>,
    /// Bytes of the log's entries, roughly: of those that were there at the start nobody knows.
    log_bytes: u64,
    /// What is stored of it cannot be right: it does nothing any more.
    corrupt: bool,
}

/// Between the beginning of a round and its end.
#[derive(Default)]
struct RoundState {
    ready: Option<Box<Ready>>,
    last_written: Option<Position>,
    /// The place up to which a snapshot has replaced everything.
    restored: Option<Position>,
    committed: Vec<Entry>,
    outcomes: Vec<(Position, Outcome)>,
}

/// Whether the log has to be on the disk before a round goes on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Written {
    /// There is nothing for this peer to do in this round.
    Idle,
    /// It need not be.
    Whenever,
    /// Something is promised with it.
    Synced,
}

impl<L: RaftLog> Peer<L> {
    /// The replica that `state` describes, as the store left it.
    pub fn load(
        context: StoreContext<L>,
        engine: &impl KvEngine,
        state: RegionLocalState,
    ) -> Result<Self> {
        let region_id = state.get_region().get_id();
        let folder = context.restoring_folder(region_id);
        let state = snapshot::resume(engine, &context.log, &folder, state)?;
        let region = state.get_region();
        let me = members::on_store(region, context.store_id)
            .cloned()
            .ok_or_else(|| Error::corrupt(region_id, "this store is none of its members"))?;
        let progress = states::apply_state(engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "how far it is applied is missing"))?;
        let saved = context.log.raft_state(region_id)?;
        let begins = progress.get_applied_index() == states::INIT_LOG_INDEX;
        let mut raft_state = match saved {
            Some(state) if state.get_last_index() != 0 => state,
            // A region that was cut off, or bootstrapped, and has not written to its log yet. What it may have promised
            // while it waited for its data still holds.
            promised if begins => states::first_raft_state(promised),
            Some(_) | None => {
                let what = format!(
                    "it is applied up to {}, but its log is missing",
                    progress.get_applied_index()
                );
                return Err(Error::corrupt(region_id, what));
            }
        };
        // What is applied was committed, though the log need not have heard of it.
        let commit = progress
            .get_commit_index()
            .max(progress.get_applied_index());
        let hard_state = raft_state.mut_hard_state();
        hard_state.commit = hard_state.commit.max(commit);
        if hard_state.commit > raft_state.get_last_index() {
            let what = format!(
                "it is committed up to {}, but its log ends at {}",
                raft_state.get_hard_state().commit,
                raft_state.get_last_index()
            );
            return Err(Error::corrupt(region_id, what));
        }
        let log = RegionLog::open(
            context.log.clone(),
            region_id,
            members::conf_state(region),
            &raft_state,
            progress.get_truncated_state(),
        )?;
        let applied = progress.get_applied_index();
        let term = raft::Storage::term(&log, applied)
            .map_err(|error| Error::corrupt(region_id, format!("entry {applied}: {error}")))?;
        let apply = Apply::new(context.store_id, state, progress, term);
        Peer::new(context, me, log, apply, raft_state)
    }

    /// A replica that was created by a message of another one and waits for its data. It may have been so before a
    /// restart, and have voted. Whoever sent the message knew it as a member in this epoch: who is older cannot tell.
    pub fn awaiting(
        context: StoreContext<L>,
        region_id: u64,
        me: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<Self> {
        let mut state = RegionLocalState::default();
        state.mut_region().set_id(region_id);
        state.mut_region().set_region_epoch(epoch);
        let raft_state = context.log.raft_state(region_id)?.unwrap_or_default();
        if raft_state.get_last_index() != 0 {
            return Err(Error::corrupt(region_id, "it has a log, but no data"));
        }
        let log = RegionLog::open(
            context.log.clone(),
            region_id,
            Default::default(),
            &raft_state,
            &Default::default(),
        )?;
        let apply = Apply::new(context.store_id, state, Default::default(), 0);
        Peer::new(context, me, log, apply, raft_state)
    }

    fn new(
        context: StoreContext<L>,
        me: metapb::Peer,
        log: RegionLog<L>,
        apply: Apply,
        state: RaftLocalState,
    ) -> Result<Self> {
        let config = &context.config;
        let raft_config = raft::Config {
            id: me.get_id(),
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: apply.applied().index,
            max_size_per_msg: config.message_max_bytes,
            max_inflight_msgs: config.inflight_messages,
            max_committed_size_per_ready: config.apply_max_bytes,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let region_id = apply.region().get_id();
        let logger = crate::library_log::logger(region_id);
        let mut raft = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Error::corrupt(region_id, error))?;
        // Two kilobytes for each member, of use only to a leader that writes.
        raft.raft.maybe_free_inflight_buffers();
        let mut peer = Peer {
            lease: Lease::new(config.lease()),
            context,
            me,
            raft,
            apply,
            gathered: Gathered::default(),
            proposals: Proposals::default(),
            changing: None,
            held: Vec::new(),
            reads: Reads::default(),
            correspondents: BTreeMap::new(),
            round: RoundState::default(),
            decided: Decided::default(),
            elections: 0,
            saved: state.get_hard_state().clone(),
            silence: BTreeMap::new(),
            led: None,
            waiting: 0,
            has_returned: false,
            leaderless: 0,
            allegiance: Allegiance::default(),
            backers: Backers::default(),
            quiet: Quiet::default(),
            liveness: None,
            awaited: 0,
            outgoing: BTreeMap::new(),
            incoming: None,
            restoring: None,
            log_bytes: 0,
            corrupt: false,
        };
        peer.set_election_timeout();
        Ok(peer)
    }

    /// The region as it is here: as far as its log is applied.
    pub fn region(&self) -> &metapb::Region {
        self.apply.region()
    }

    /// Its id and place in the region.
    pub fn me(&self) -> &metapb::Peer {
        &self.me
    }

    /// An envelope that fits the region as it is here, for requests of the store itself.
    pub fn request_context(&self) -> kvrpcpb::Context {
        let region = self.region();
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(region.get_id());
        ctx.set_region_epoch(region.get_region_epoch().clone());
        ctx.set_peer(self.me.clone());
        ctx
    }

    /// Whether a request to the leader means this region as it is here.
    pub fn check(&self, ctx: &kvrpcpb::Context) -> std::result::Result<(), crate::Refusal> {
        self.state().check_context(ctx).map_err(refusals::of)
    }

    /// Whether it has the region's data. One that was created by a message waits for it.
    pub fn is_initialized(&self) -> bool {
        !self.region().get_peers().is_empty()
    }

    /// Whether it leads the region.
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Its term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// Its role, for people.
    pub fn role(&self) -> StateRole {
        self.raft.raft.state
    }

    /// The peer that leads the region, if it is known here.
    pub fn leader(&self) -> Option<&metapb::Peer> {
        members::by_id(self.region(), self.raft.raft.leader_id)
    }

    /// Index and term of the last applied entry.
    pub fn applied(&self) -> (u64, u64) {
        let applied = self.apply.applied();
        (applied.index, applied.term)
    }

    /// Indexes of the first and the last entry of its log. The last is below the first when it is empty.
    pub fn log_span(&self) -> (u64, u64) {
        let log = self.raft.store();
        (log.truncated().index + 1, log.last().index)
    }

    /// Its lease, for readers on other threads.
    pub fn lease(&self) -> SharedLease {
        self.lease.shared()
    }

    /// Stands for election at once: for a region without other members, or one that was cut off from a region that this
    /// store leads.
    pub fn campaign(&mut self) {
        if self.is_bound() {
            return;
        }
        // Refused to a learner, and by a leader; both are no reason to do anything.
        let _ = self.raft.campaign();
        self.set_election_timeout();
    }

    /// A tick has passed.
    pub fn tick(&mut self, now: Instant) {
        if self.is_restoring() {
            return;
        }
        self.leaderless += 1;
        if self.tick_allegiance() {
            return;
        }
        let stood =
            self.raft.raft.election_elapsed + 1 >= self.raft.raft.randomized_election_timeout();
        if self.raft.tick() && stood && !self.is_leader() {
            self.elections += 1;
        }
        if self.is_leader() {
            self.leaderless = 0;
            self.limit_transfer();
            self.try_to_rest();
            self.keep_lease(now);
            for peer in self.apply.region().get_peers() {
                *self.silence.entry(peer.get_id()).or_default() += 1;
            }
        }
        self.set_election_timeout();
    }

    /// Whether regions that were cut off are among what it has just applied. Their logs begin at once, so what tells of
    /// them must be on the disk before.
    pub(crate) fn has_cut_off(&self) -> bool {
        let outcomes = self.round.outcomes.iter();
        let mut splits = outcomes.map(|(_, outcome)| matches!(outcome, Outcome::Split { .. }));
        splits.any(|is_split| is_split)
    }

    /// Whether it has something to do in a round.
    pub(crate) fn has_work(&self) -> bool {
        !self.corrupt
            && !self.is_restoring()
            && !self.is_held_up()
            && (self.raft.has_ready() || self.decided.can_go_on() || self.has_doubts())
    }

    /// Whether nothing has been heard of a member for long.
    pub fn is_silent(&self, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > 4 * self.context.config.election_ticks
    }

    /// Ticks of this leader since a member was heard last.
    pub(crate) fn silent_ticks(&self, peer_id: u64) -> usize {
        self.silence.get(&peer_id).copied().unwrap_or_default()
    }

    /// Begins a round: see the module.
    pub(crate) fn begin_round(
        &mut self,
        now: Instant,
        batch: &mut LogBatch,
        output: &mut Output,
        ahead: &mut Vec<RaftMessage>,
    ) -> Result<Written> {
        // After a snapshot a round goes on that began earlier; its log is written.
        if self.corrupt || self.is_restoring() || self.is_held_up() {
            return Ok(Written::Idle);
        }
        assert!(self.round.ready.is_none(), "a round began within a round");
        self.propose_gathered(now);
        if self.has_own_entry_applied()
            && let Some(question) = self.reads.ask(self.me.get_id(), now)
        {
            self.raft.read_index(question);
        }
        self.want_snapshot(output);
        output.messages.extend(self.ask_leader());
        if !self.raft.has_ready() {
            return Ok(Written::Idle);
        }
        let mut ready = self.raft.ready();
        // Within one round it may have lost the leadership and won another term.
        if ready.ss().is_some() || self.led.is_some_and(|term| term != self.term()) {
            self.role_changed(output);
        }
        let mut messages = ready.take_messages();
        ahead.extend(self.take_ahead(&mut messages, &ready));
        self.send(messages, output);
        // The library has looked at the message by now: either it wants the snapshot, or it never will.
        let incoming = self.incoming.take().map(|incoming| *incoming);
        for state in ready.take_read_states() {
            if let Some(began) = self.reads.confirmed(&state.request_ctx, state.index) {
                self.lease.renew(began);
            }
        }
        self.round.committed = ready.take_committed_entries();
        if !ready.snapshot().is_empty() {
            self.restore(incoming, ready, output)?;
            return Ok(Written::Idle);
        }
        let last = self.raft.store().last();
        let written = self.write_log(&mut ready, batch, last);
        self.round.ready = Some(Box::new(ready));
        Ok(written)
    }

    /// Adds entries and Raft state to the batch, behind what the log ends with. A peer that waits for its data has no
    /// entries, but may have voted.
    fn write_log(&mut self, ready: &mut Ready, batch: &mut LogBatch, before: Position) -> Written {
        let region_id = self.region().get_id();
        let entries = ready.take_entries();
        let last = entries.last().map(Position::from);
        self.round.last_written = last;
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.log_bytes += bytes as u64;
        if let Some(state) = ready.hs() {
            let promised = is_promise(&self.saved, state);
            self.saved = state.clone();
            // That more is committed is found in the apply state, too.
            if last.is_none() && !promised {
                return Written::Whenever;
            }
        } else if last.is_none() {
            return Written::Whenever;
        }
        let mut state = RaftLocalState::default();
        state.set_hard_state(self.saved.clone());
        let last = last.unwrap_or(before);
        state.set_last_index(last.index);
        batch.push(region_id, LogChange::Append(entries));
        batch.push(region_id, LogChange::State(state));
        Written::Synced
    }

    /// The log of this round is written: what was promised may be told, and what is committed is applied to `batch`.
    pub(crate) fn written<E: KvEngine>(
        &mut self,
        engine: &E,
        batch: &mut E::WriteBatch,
        output: &mut Output,
        apart: &mut Apart,
    ) -> Result<()> {
        if let Some(mut ready) = self.round.ready.take() {
            if let Some(at) = self.round.restored {
                self.raft.mut_store().restart_after(at);
            }
            if let Some(last) = self.round.last_written.take() {
                self.raft.mut_store().written(last);
            }
            self.send(ready.take_persisted_messages(), output);
            let mut light = self.raft.advance_append(*ready);
            self.send(light.take_messages(), output);
            let mut committed = std::mem::take(&mut self.round.committed);
            committed.extend(light.take_committed_entries());
            for entry in &committed {
                self.proposals.committed(Position::from(entry));
            }
            self.decided.extend(committed);
        }
        self.apply_decided(engine, batch, apart)
    }

    /// What was applied in this round is in the engine. The answer is whether the peer has more to do at once.
    pub(crate) fn end_round(&mut self, now: Instant, output: &mut Output) -> bool {
        if self.corrupt || self.restoring.is_some() {
            return false;
        }
        if self.round.restored.take().is_some() {
            self.region_changed(output);
        }
        for (at, outcome) in std::mem::take(&mut self.round.outcomes) {
            self.entry_applied(at, outcome, output);
        }
        if self.apply.is_removed() {
            self.leave(output);
            return false;
        }
        self.raft.advance_apply_to(self.apply.applied().index);
        if self.has_own_entry_applied() {
            self.serve_reads();
        }
        if self.changing.is_some_and(|change| self.is_settled(change)) {
            self.release_held(now);
        }
        self.renew_footing();
        self.notice_caught_up(output);
        self.set_election_timeout();
        !self.is_held_up()
            && (self.raft.has_ready() || !self.gathered.is_empty() || self.decided.can_go_on())
    }

    fn entry_applied(&mut self, at: Position, outcome: Outcome, output: &mut Output) {
        let region_id = self.region().get_id();
        let result = match outcome {
            Outcome::Done => Ok(Done::Written),
            Outcome::Refused(error) => Err(error),
            Outcome::Members(change) => {
                if !self.apply.is_removed()
                    && let Err(error) = self.raft.apply_conf_change(&*change)
                {
                    // The change was checked against the same members, by the same rules.
                    panic!(
                        "region {region_id}: raft refuses the applied change {change:?}: {error}"
                    );
                }
                self.region_changed(output);
                if self.waiting > 0 && self.is_leader() {
                    // A store makes a new replica at a heartbeat, and the next by itself is seconds away.
                    self.raft.ping();
                }
                Ok(Done::Regions(vec![self.region().clone()]))
            }
            Outcome::Split { parts, created } => {
                self.region_changed(output);
                output.events.push(Event::Split {
                    region_id,
                    parts: parts.clone(),
                    created,
                    lead: self.is_leader(),
                });
                Ok(Done::Regions(parts))
            }
            Outcome::Compacted(to) => {
                self.notice_caught_up(output);
                self.log_compacted(to);
                self.waiting = self.members_without_log().count();
                output.events.push(Event::LogCompacted {
                    region_id,
                    first: to.index + 1,
                });
                Ok(Done::Written)
            }
            Outcome::ToLead => {
                self.answer_order(at.term);
                Ok(Done::Written)
            }
            Outcome::Flashback => {
                self.region_changed(output);
                Ok(Done::Regions(vec![self.region().clone()]))
            }
        };
        if let Some(proposal) = self.proposals.applied(at) {
            if at.term == self.term() && self.is_leader() {
                self.lease.renew(proposal.began);
            }
            proposal.finish(&result);
        }
    }

    fn region_changed(&mut self, output: &mut Output) {
        if let Some(me) = members::by_id(self.region(), self.me.get_id()) {
            self.me = me.clone();
        }
        let region = self.region().clone();
        output.events.push(Event::RegionChanged(Box::new(region)));
        self.waiting = self.members_without_log().count();
        self.backers_changed();
    }

    fn notice_caught_up(&mut self, output: &mut Output) {
        let has_returned = std::mem::take(&mut self.has_returned);
        if self.waiting == 0 && !has_returned {
            return;
        }
        let left = self.members_without_log().count();
        if self.is_leader() && (left < self.waiting || has_returned) {
            let region_id = self.region().get_id();
            output.events.push(Event::CaughtUp { region_id });
        }
        self.waiting = left;
    }

    fn role_changed(&mut self, output: &mut Output) {
        let leads = self.is_leader();
        self.silence.clear();
        let leads_in = leads.then(|| self.term());
        let before = std::mem::replace(&mut self.led, leads_in);
        if let Some(led) = before {
            self.release_followers(led, output);
        }
        if before.is_some() || !leads {
            *self.raft.store().snapshot.borrow_mut() = SnapshotTask::None;
            self.outgoing.clear();
            self.lease.end();
            let error = kv::region_error::not_leader(self.region().get_id(), self.leader()).into();
            self.reads.refuse_all(&error);
        }
        if leads {
            self.begin_lease();
            self.elections = 0;
        }
        self.waiting = self.members_without_log().count();
        output.events.push(Event::Role {
            region_id: self.region().get_id(),
            term: self.term(),
            leads,
        });
    }

    /// Whether a proposal of this peer is applied, or can no longer be.
    fn is_settled(&self, proposal: Position) -> bool {
        self.apply.applied().index >= proposal.index || self.term() != proposal.term
    }

    /// Only then does a leader know all that was committed before its time.
    fn has_own_entry_applied(&self) -> bool {
        self.is_leader() && self.apply.applied().term == self.term()
    }

    /// Whether it was elected, and cannot serve yet.
    pub(crate) fn leads_in_vain(&self) -> bool {
        self.is_leader() && !self.corrupt && !self.has_own_entry_applied()
    }

    fn view(&self) -> ReadView {
        ReadView {
            region: self.region().clone(),
            term: self.term(),
            applied: self.apply.applied().index,
        }
    }

    fn serve_reads(&mut self) {
        for read in self.reads.served(self.apply.applied().index) {
            let view = self.view();
            let checked = self.check_read(&read);
            (read.reply)(checked.map(|()| view));
        }
    }

    /// The disk is full in the middle of a round. What was proposed may take place when there is room again.
    ///
    /// An answer that leaves this open keeps the keys latched until a restart. So where other members can serve the clients
    /// meanwhile, the answer waits until it is known.
    pub(crate) fn stalled(&mut self) {
        if !self.raft.raft.prs().is_singleton() {
            return;
        }
        let error = kv::region_error::undetermined_result("no space left on the disk").into();
        self.proposals.answer_all(&error);
    }

    /// Where there are no other members nobody else can lead: it may read although it can decide nothing.
    pub(crate) fn keep_lease(&mut self, now: Instant) {
        if self.raft.raft.prs().is_singleton() && self.has_own_entry_applied() {
            self.lease.renew(now);
        }
    }

    /// What is stored of the region cannot be right: it serves nobody any more, and says nothing to other peers.
    pub(crate) fn quarantine(&mut self) {
        self.corrupt = true;
        self.round = RoundState::default();
        self.dismiss();
    }

    /// Lets everybody go who waits for this peer.
    pub(crate) fn dismiss(&mut self) {
        self.lease.end();
        let error: crate::Refusal =
            kv::region_error::region_not_found(self.region().get_id()).into();
        self.reads.refuse_all(&error);
        self.proposals.abandon();
        for command in std::mem::take(&mut self.held) {
            command.reply.finish(Err(error.clone()));
        }
        let (_, replies) = self.gathered.take();
        for reply in replies {
            reply.finish(Err(error.clone()));
        }
    }

    /// It was removed from the region.
    fn leave(&mut self, output: &mut Output) {
        self.dismiss();
        if let Some(led) = self.led {
            self.release_followers(led, output);
        }
        output.events.push(Event::Removed {
            region_id: self.region().get_id(),
        });
    }

    /// The library draws election timeouts from the machine's randomness, and at moments of its own. This overrides
    /// them with a value that follows from what the peer has been through, so that a run can be repeated.
    fn set_election_timeout(&mut self) {
        let raft = &mut self.raft.raft;
        let parts = [
            self.me.get_id(),
            raft.term,
            raft.state as u64,
            self.elections,
        ];
        let drawn = parts.iter().fold(self.context.seed, |drawn, part| {
            mix(drawn ^ part.wrapping_add(1))
        });
        let least = self.context.config.election_ticks;
        raft.set_randomized_election_timeout(least + (drawn % least as u64) as usize);
    }
}

/// Whether others count on what is in the new state and was not in the old.
fn is_promise(before: &HardState, now: &HardState) -> bool {
    fail_point!("raftstore_vote_forgotten", |_| false);
    now.term != before.term || now.vote != before.vote
}

/// Spreads the bits of a number.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
