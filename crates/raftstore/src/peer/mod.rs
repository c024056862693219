//! One peer of one region: its raft-rs node, its pending requests and its apply state.
//!
//! A peer has no thread, reads no clock, and does I/O only through the engine and the log that a
//! round passes to it. [`run`](crate::round::run) drives it through Ready rounds:
//!
//! 1. The peer takes messages, commands and ticks. They change only its in-memory state.
//! 2. `begin_round` proposes the batched writes and adds the `Ready`'s entries and hard state to a
//!    log batch shared with other peers. A leader's entries can already be sent to its followers
//!    (`early_send`).
//! 3. The batch is written, and synced if it holds entries, a term or a vote. Votes and append
//!    responses are sent only after that (`written`).
//! 4. The committed entries are applied. The changes of all peers go into one engine batch, which
//!    need not be synced because the log has them. Large batches can be applied asynchronously
//!    (`async_apply`).
//! 5. `end_round` calls the write callbacks and serves pending reads.
//!
//! Nothing else touches the peer in between, so the persisted index of raft-rs is never ahead of
//! the disk.

mod async_apply;
mod compaction;
mod conf_change;
mod early_send;
mod hibernate;
mod liveness_tag;
mod messages;
mod proposal_batch;
mod proposals;
mod propose;
mod read_index;
mod region_heartbeat;
mod restore;
mod sending;
mod status;
mod transfer;
mod vote_guard;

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
use crate::{Config, Error, Result, SharedLease, members, rejections, states};
pub(crate) use async_apply::ApplyTasks;
use async_apply::Unapplied;
use hibernate::IdleState;
pub(crate) use liveness_tag::LivenessTag;
pub(crate) use messages::{is_from_leader, is_initial};
use proposal_batch::ProposalBatch;
use proposals::Proposals;
use read_index::Reads;
use restore::{Incoming, Restoring};
pub use status::{MemberStatus, PeerStatus};
use vote_guard::{Supporters, VoteGuard};
pub(crate) use vote_guard::{is_transfer_vote, tagged_message};

/// The state that all peers of a store share.
#[derive(Clone)]
pub struct StoreContext<L> {
    /// The store's id.
    pub store_id: u64,
    /// The raftstore settings.
    pub config: Arc<Config>,
    /// The Raft logs.
    pub log: L,
    /// The seed for randomized election timeouts, which makes a run reproducible.
    pub seed: u64,
    /// The directory that holds received snapshots while they are restored, with a subdirectory per
    /// region. Only this store may use it.
    pub snapshots: PathBuf,
}

impl<L> StoreContext<L> {
    pub(crate) fn restore_dir(&self, region_id: u64) -> PathBuf {
        self.snapshots.join(region_id.to_string())
    }
}

/// One replica of a region: a raft-rs node with its proposals, reads, lease and apply state.
pub struct Peer<L: RaftLog> {
    context: StoreContext<L>,
    me: metapb::Peer,
    raft: RawNode<RegionLog<L>>,
    apply: Apply,
    lease: Lease,
    proposal_batch: ProposalBatch,
    proposals: Proposals,
    /// The unapplied proposal that changes the region's range, if any.
    changing: Option<Position>,
    /// Writes that wait for that proposal.
    held: Vec<WriteCommand>,
    reads: Reads,
    /// Peers that have sent messages to this one but are not in the local region metadata.
    peer_cache: BTreeMap<u64, metapb::Peer>,
    round: RoundState,
    unapplied: Unapplied,
    /// The number of elections that this peer has started and lost.
    elections: u64,
    /// The hard state of the last round.
    saved: HardState,
    /// On a leader: the ticks since the last message from each peer.
    silence: BTreeMap<u64, usize>,
    /// The term in which this peer is leader, as last reported by `Event::Role`.
    led: Option<u64>,
    /// On a leader: the number of peers that wait for a snapshot.
    waiting: usize,
    /// A down peer has responded, and `Event::CaughtUp` is not emitted yet.
    has_returned: bool,
    /// Ticks since the last message from a leader.
    leaderless: usize,
    vote_guard: VoteGuard,
    supporters: Supporters,
    idle: IdleState,
    /// The store's liveness state, if store liveness is enabled.
    liveness: Option<Arc<Liveness>>,
    /// Ticks since the pending leader transfer began.
    transfer_ticks: usize,
    /// The files of snapshots whose `MsgSnapshot` raft-rs has yet to send, by snapshot index.
    outgoing: BTreeMap<u64, SnapshotFiles>,
    /// A received snapshot whose message raft-rs has not processed yet.
    incoming: Option<Box<Incoming>>,
    /// The snapshot that is being restored. The peer does nothing else meanwhile.
    restoring: Option<Box<Restoring>>,
    /// The approximate size of the log in bytes. Entries that existed at start-up are not counted.
    log_bytes: u64,
    /// The persisted state is corrupt, and the peer is quarantined.
    corrupt: bool,
}

/// State that is valid between the beginning and the end of a round.
#[derive(Default)]
struct RoundState {
    ready: Option<Box<Ready>>,
    last_written: Option<Position>,
    /// The position of the snapshot that was restored in this round.
    restored: Option<Position>,
    committed: Vec<Entry>,
    outcomes: Vec<(Position, Outcome)>,
}

/// Whether the log must be synced before a round continues.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Written {
    /// The peer has nothing to do in this round.
    Idle,
    /// No sync is needed.
    Buffered,
    /// The batch holds entries, a term or a vote that other peers will rely on.
    Synced,
}

impl<L: RaftLog> Peer<L> {
    /// Loads the peer that `state` describes from the engine and the log.
    pub fn load(
        context: StoreContext<L>,
        engine: &impl KvEngine,
        state: RegionLocalState,
    ) -> Result<Self> {
        let region_id = state.get_region().get_id();
        let dir = context.restore_dir(region_id);
        let state = snapshot::resume(engine, &context.log, &dir, state)?;
        let region = state.get_region();
        let me = members::on_store(region, context.store_id)
            .cloned()
            .ok_or_else(|| Error::corrupt(region_id, "the region has no peer on this store"))?;
        let progress = states::apply_state(engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "apply state is missing"))?;
        let saved = context.log.raft_state(region_id)?;
        let begins = progress.get_applied_index() == states::INIT_LOG_INDEX;
        let mut raft_state = match saved {
            Some(state) if state.get_last_index() != 0 => state,
            // The region was created by a split or by bootstrap and has not written to its log yet.
            // A vote that it cast while uninitialized still counts.
            persisted if begins => states::first_raft_state(persisted),
            Some(_) | None => {
                let what = format!(
                    "applied index is {}, but the Raft log is missing",
                    progress.get_applied_index()
                );
                return Err(Error::corrupt(region_id, what));
            }
        };
        // Applied entries are committed, even if the persisted commit index lags.
        let commit = progress
            .get_commit_index()
            .max(progress.get_applied_index());
        let hard_state = raft_state.mut_hard_state();
        hard_state.commit = hard_state.commit.max(commit);
        if hard_state.commit > raft_state.get_last_index() {
            let what = format!(
                "commit index {} exceeds last log index {}",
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

    /// Creates an uninitialized peer, which a message from another peer has caused and which waits
    /// for a snapshot. It may have existed and voted before a restart. The sender knew it as a
    /// member in `epoch`, so a peer with an older epoch cannot declare it removed.
    pub fn uninitialized(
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
            return Err(Error::corrupt(
                region_id,
                "uninitialized peer has log entries",
            ));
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
        let logger = crate::raft_logger::logger(region_id);
        let mut raft = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Error::corrupt(region_id, error))?;
        // The buffers take 2 KB per peer, and only a leader that replicates needs them.
        raft.raft.maybe_free_inflight_buffers();
        let mut peer = Peer {
            lease: Lease::new(config.lease()),
            context,
            me,
            raft,
            apply,
            proposal_batch: ProposalBatch::default(),
            proposals: Proposals::default(),
            changing: None,
            held: Vec::new(),
            reads: Reads::default(),
            peer_cache: BTreeMap::new(),
            round: RoundState::default(),
            unapplied: Unapplied::default(),
            elections: 0,
            saved: state.get_hard_state().clone(),
            silence: BTreeMap::new(),
            led: None,
            waiting: 0,
            has_returned: false,
            leaderless: 0,
            vote_guard: VoteGuard::default(),
            supporters: Supporters::default(),
            idle: IdleState::default(),
            liveness: None,
            transfer_ticks: 0,
            outgoing: BTreeMap::new(),
            incoming: None,
            restoring: None,
            log_bytes: 0,
            corrupt: false,
        };
        peer.set_election_timeout();
        Ok(peer)
    }

    /// Returns the region metadata as of the applied index.
    pub fn region(&self) -> &metapb::Region {
        self.apply.region()
    }

    /// Returns this peer's id, store and role.
    pub fn me(&self) -> &metapb::Peer {
        &self.me
    }

    /// Returns a request context that matches the local region state, for the store's own requests.
    pub fn request_context(&self) -> kvrpcpb::Context {
        let region = self.region();
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(region.get_id());
        ctx.set_region_epoch(region.get_region_epoch().clone());
        ctx.set_peer(self.me.clone());
        ctx
    }

    /// Checks the context of a request to the leader against the local region state.
    pub fn check(&self, ctx: &kvrpcpb::Context) -> std::result::Result<(), crate::Rejection> {
        self.state().check_context(ctx).map_err(rejections::of)
    }

    /// Returns whether the peer has the region's data. A peer created by a message waits for a
    /// snapshot.
    pub fn is_initialized(&self) -> bool {
        !self.region().get_peers().is_empty()
    }

    /// Returns whether this peer is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// Returns the Raft role, for diagnostics.
    pub fn role(&self) -> StateRole {
        self.raft.raft.state
    }

    /// Returns the region's leader, if this peer knows it.
    pub fn leader(&self) -> Option<&metapb::Peer> {
        members::by_id(self.region(), self.raft.raft.leader_id)
    }

    /// Returns the index and term of the last applied entry.
    pub fn applied(&self) -> (u64, u64) {
        let applied = self.apply.applied();
        (applied.index, applied.term)
    }

    /// Returns the first and the last log index. The last is below the first if the log is empty.
    pub fn log_span(&self) -> (u64, u64) {
        let log = self.raft.store();
        (log.truncated().index + 1, log.last().index)
    }

    /// Returns the lease, for readers on other threads.
    pub fn lease(&self) -> SharedLease {
        self.lease.shared()
    }

    /// Campaigns at once. Used for a single-peer region, and for a new region whose parent is led
    /// by this store.
    pub fn campaign(&mut self) {
        if self.is_bound() {
            return;
        }
        // raft-rs does not let a learner or a leader campaign; neither case needs handling.
        let _ = self.raft.campaign();
        self.set_election_timeout();
    }

    /// Advances the peer by one tick.
    pub fn tick(&mut self, now: Instant) {
        self.tick_on_store(now, true);
    }

    /// Like [`tick`](Self::tick), but an election timeout waits until the store `may_campaign`.
    pub(crate) fn tick_on_store(&mut self, now: Instant, may_campaign: bool) {
        if self.is_restoring() {
            return;
        }
        self.leaderless += 1;
        if self.tick_vote_guard() {
            return;
        }
        let timed_out =
            self.raft.raft.election_elapsed + 1 >= self.raft.raft.randomized_election_timeout();
        if timed_out && !may_campaign && !self.is_leader() {
            return;
        }
        if self.raft.tick() && timed_out && !self.is_leader() {
            self.elections += 1;
        }
        self.end_lease_if_deposed();
        if self.is_leader() {
            self.leaderless = 0;
            self.limit_transfer();
            self.try_switch_to_support();
            self.keep_lease(now);
            for peer in self.apply.region().get_peers() {
                *self.silence.entry(peer.get_id()).or_default() += 1;
            }
            self.renew_term_after_failed_transfer();
        }
        self.set_election_timeout();
    }

    /// Returns whether the changes of this round must be synced before they take effect.
    ///
    /// - After a split, the new regions write to their logs at once, which needs their states.
    /// - After a conf change, the other peers count on the new quorum. A peer that fell back to its
    ///   old configuration in a power loss could elect itself beside their leader.
    pub(crate) fn needs_synced_apply(&self) -> bool {
        let mut outcomes = self.round.outcomes.iter();
        outcomes.any(|(_, outcome)| match outcome {
            Outcome::Split { .. } => true,
            Outcome::ConfChange(_) => persists_conf_changes(),
            _ => false,
        })
    }

    /// Returns whether the peer has work for a round.
    pub(crate) fn has_work(&self) -> bool {
        !self.corrupt
            && !self.is_restoring()
            && !self.is_apply_blocked()
            && (self.raft.has_ready() || self.unapplied.can_apply() || self.needs_leader_probe())
    }

    /// Returns whether a peer is down: this leader has received nothing from it for more than 4
    /// election timeouts.
    pub fn is_silent(&self, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > 4 * self.context.config.election_ticks
    }

    /// Returns the ticks since this leader last received a message from a peer.
    pub(crate) fn silent_ticks(&self, peer_id: u64) -> usize {
        self.silence.get(&peer_id).copied().unwrap_or_default()
    }

    /// Begins a round: proposes the batched writes, takes the `Ready` and adds it to `batch`.
    pub(crate) fn begin_round(
        &mut self,
        now: Instant,
        batch: &mut LogBatch,
        output: &mut Output,
        early_messages: &mut Vec<RaftMessage>,
    ) -> Result<Written> {
        // After a snapshot restore an earlier round continues, whose log is already written.
        if self.corrupt || self.is_restoring() || self.is_apply_blocked() {
            return Ok(Written::Idle);
        }
        assert!(self.round.ready.is_none(), "a round began within a round");
        self.propose_batch(now);
        if self.has_own_entry_applied()
            && let Some(read_ctx) = self.reads.start_request(self.me.get_id(), now)
        {
            self.raft.read_index(read_ctx);
        }
        self.want_snapshot(output);
        output.messages.extend(self.probe_leader());
        if !self.raft.has_ready() {
            return Ok(Written::Idle);
        }
        let mut ready = self.raft.ready();
        // Within one round the peer may have lost leadership and won another term.
        if ready.ss().is_some() || self.led.is_some_and(|term| term != self.term()) {
            self.role_changed(output);
        }
        let mut messages = ready.take_messages();
        early_messages.extend(self.take_early_messages(&mut messages, &ready));
        self.send(messages, output);
        // raft-rs has processed the message by now: it has either accepted the snapshot or never
        // will.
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

    /// Adds the entries and the Raft state to the batch; `before` is the current end of the log. An
    /// uninitialized peer has no entries, but may have voted.
    fn write_log(&mut self, ready: &mut Ready, batch: &mut LogBatch, before: Position) -> Written {
        let region_id = self.region().get_id();
        let entries = ready.take_entries();
        let last = entries.last().map(Position::from);
        self.round.last_written = last;
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.log_bytes += bytes as u64;
        if let Some(state) = ready.hs() {
            let persisted = term_or_vote_changed(&self.saved, state);
            self.saved = state.clone();
            // A higher commit index alone need not be written: the apply state has it too.
            if last.is_none() && !persisted {
                return Written::Buffered;
            }
        } else if last.is_none() {
            return Written::Buffered;
        }
        let mut state = RaftLocalState::default();
        state.set_hard_state(self.saved.clone());
        let last = last.unwrap_or(before);
        state.set_last_index(last.index);
        batch.push(region_id, LogChange::Append(entries));
        batch.push(region_id, LogChange::State(state));
        Written::Synced
    }

    /// Continues the round after its log is written: sends the persisted messages and applies the
    /// committed entries to `batch`.
    pub(crate) fn written<E: KvEngine>(
        &mut self,
        engine: &E,
        batch: &mut E::WriteBatch,
        output: &mut Output,
        async_tasks: &mut ApplyTasks,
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
            // The commit index of a sole voter advances only here, and no later `Ready` repeats it.
            if let Some(commit) = light.commit_index().filter(|_| persists_conf_changes()) {
                assert!(commit >= self.saved.commit, "the commit index went back");
                self.saved.commit = commit;
            }
            self.send(light.take_messages(), output);
            let mut committed = std::mem::take(&mut self.round.committed);
            committed.extend(light.take_committed_entries());
            for entry in &committed {
                self.proposals.committed(Position::from(entry));
            }
            self.unapplied.extend(committed);
        }
        self.apply_committed(engine, batch, async_tasks)
    }

    /// Ends the round after its changes are in the engine. Returns whether the peer needs another
    /// round at once.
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
        self.update_lease_basis();
        self.notice_caught_up(output);
        self.set_election_timeout();
        !self.is_apply_blocked()
            && (self.raft.has_ready()
                || !self.proposal_batch.is_empty()
                || self.unapplied.can_apply())
    }

    fn entry_applied(&mut self, at: Position, outcome: Outcome, output: &mut Output) {
        let region_id = self.region().get_id();
        let result = match outcome {
            Outcome::Done => Ok(Done::Written),
            Outcome::Rejected(error) => Err(error),
            Outcome::ConfChange(change) => {
                if !self.apply.is_removed()
                    && let Err(error) = self.raft.apply_conf_change(&*change)
                {
                    // Apply checked the change against the same peers by the same rules.
                    panic!("region {region_id}: raft-rs rejects conf change {change:?}: {error}");
                }
                self.region_changed(output);
                self.step_down_if_demoted();
                if self.waiting > 0 && self.is_leader() {
                    // A Raft heartbeat makes the other store create the new peer, and the next
                    // regular one is seconds away.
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
                self.waiting = self.pending_peers().count();
                output.events.push(Event::LogCompacted {
                    region_id,
                    first: to.index + 1,
                });
                Ok(Done::Written)
            }
            Outcome::Transferee => {
                self.respond_to_transfer_command(at.term);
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
        self.waiting = self.pending_peers().count();
        self.supporters_changed();
    }

    fn notice_caught_up(&mut self, output: &mut Output) {
        let has_returned = std::mem::take(&mut self.has_returned);
        if self.waiting == 0 && !has_returned {
            return;
        }
        let left = self.pending_peers().count();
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
            self.reads.reject_all(&error);
        }
        if leads {
            self.begin_lease();
            self.elections = 0;
        }
        self.waiting = self.pending_peers().count();
        output.events.push(Event::Role {
            region_id: self.region().get_id(),
            term: self.term(),
            leads,
        });
    }

    /// Returns whether a proposal of this peer is applied or can no longer be applied.
    fn is_settled(&self, proposal: Position) -> bool {
        self.apply.applied().index >= proposal.index || self.term() != proposal.term
    }

    /// Returns whether this peer is leader and has applied an entry of its term. Only then has it
    /// applied everything that earlier leaders committed.
    fn has_own_entry_applied(&self) -> bool {
        self.is_leader() && self.apply.applied().term == self.term()
    }

    /// Returns whether this peer was elected but cannot serve yet.
    pub(crate) fn is_unready_leader(&self) -> bool {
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

    /// Handles a disk that fills up during a round. Pending proposals may still be applied once
    /// space is freed.
    ///
    /// An undetermined result keeps the keys latched until a restart. So if other peers can serve
    /// the clients meanwhile, the response waits until the outcome is known.
    pub(crate) fn stalled(&mut self) {
        if !self.raft.raft.prs().is_singleton() {
            return;
        }
        let error = kv::region_error::undetermined_result("no space left on the disk").into();
        self.proposals.fail_all(&error);
    }

    /// Renews the lease of a single-voter region. No other peer can lead it, so it can serve reads
    /// even when it cannot commit.
    pub(crate) fn keep_lease(&mut self, now: Instant) {
        if self.raft.raft.prs().is_singleton() && self.has_own_entry_applied() {
            self.lease.renew(now);
        }
    }

    /// Quarantines a corrupt peer: it serves no requests and sends no messages.
    pub(crate) fn quarantine(&mut self) {
        self.corrupt = true;
        self.round = RoundState::default();
        self.fail_pending_requests();
    }

    /// Fails or abandons all requests that wait for this peer.
    pub(crate) fn fail_pending_requests(&mut self) {
        self.lease.end();
        let error: crate::Rejection =
            kv::region_error::region_not_found(self.region().get_id()).into();
        self.reads.reject_all(&error);
        self.proposals.abandon();
        for command in std::mem::take(&mut self.held) {
            command.reply.finish(Err(error.clone()));
        }
        let (_, replies) = self.proposal_batch.take();
        for reply in replies {
            reply.finish(Err(error.clone()));
        }
    }

    /// Shuts the peer down after it was removed from the region.
    fn leave(&mut self, output: &mut Output) {
        self.fail_pending_requests();
        if let Some(led) = self.led {
            self.release_followers(led, output);
        }
        output.events.push(Event::Removed {
            region_id: self.region().get_id(),
        });
    }

    /// Overrides the randomized election timeout. raft-rs draws it from the system's randomness at
    /// times of its own choosing; this value derives from the seed and the peer's history, so that
    /// a run is reproducible.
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

/// Returns true, except in the mutant with which the simulator proves its check.
fn persists_conf_changes() -> bool {
    fail_point!("raftstore_conf_change_unsynced", |_| false);
    true
}

/// Returns whether the term or the vote changed. Other peers rely on both, so they must be synced.
fn term_or_vote_changed(before: &HardState, now: &HardState) -> bool {
    fail_point!("raftstore_vote_forgotten", |_| false);
    now.term != before.term || now.vote != before.vote
}

/// Mixes the bits of a number into a pseudo-random value.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
