//! The first half of a round: takes the `Ready`, and tracks its log write until that is synced.
//!
//! Several writes can be pending. They complete in order, and each releases the messages of its own
//! `Ready` and of the following ones that wrote nothing.

use std::collections::VecDeque;

use fail::fail_point;
use kvproto::eraftpb::{Entry, HardState};
use kvproto::raft_serverpb::{RaftLocalState, RaftMessage};
use raft::Ready;
use raft_log_engine::{LogBatch, LogChange, RaftLog};
use runtime::Instant;

use super::Peer;
use crate::apply::persists_conf_changes;
use crate::log::Position;
use crate::output::Output;
use crate::round::Begun;

/// The peer's writes to the Raft log.
pub(super) struct LogWrites {
    /// The hard state of the last `Ready`.
    pub(super) saved: HardState,
    pending: VecDeque<PendingWrite>,
    /// A task is deleting compacted entries.
    is_deleting: bool,
}

struct PendingWrite {
    /// The number of the last `Ready` that this write completes.
    ready_number: u64,
    /// The messages that must not be sent before the write is synced.
    messages: Vec<RaftMessage>,
    changes_vote: bool,
}

impl LogWrites {
    pub(super) fn new(saved: HardState) -> Self {
        LogWrites {
            saved,
            pending: VecDeque::new(),
            is_deleting: false,
        }
    }

    pub(super) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }
}

impl<L: RaftLog> Peer<L> {
    /// Returns whether the peer has work for a round.
    pub(crate) fn has_work(&self) -> bool {
        let has_input = || {
            self.raft.has_ready()
                || !self.proposals.batch.is_empty()
                || self.needs_leader_probe()
                || self.has_read_index_to_request()
                || (self.reads.has_queued() && self.has_own_entry_applied())
        };
        !self.outbox.is_empty() || self.can_apply() || (!self.is_paused() && has_input())
    }

    /// Returns whether the peer must not take a `Ready`. A restore replaces the log and the data,
    /// so it waits for all writes to either.
    pub(super) fn is_paused(&self) -> bool {
        self.is_quarantined()
            || self.is_restoring()
            || self.is_apply_blocked()
            || (self.raft.snap().is_some() && self.pending_log_changes() > 0)
    }

    pub(crate) fn is_writing_log(&self) -> bool {
        !self.log_writes.pending.is_empty()
    }

    /// Returns the number of writes and deletions in flight. The log must not be replaced or
    /// removed before they complete.
    pub(crate) fn pending_log_changes(&self) -> usize {
        self.log_writes.pending.len() + usize::from(self.log_writes.is_deleting)
    }

    pub(crate) fn set_deleting_entries(&mut self, is_deleting: bool) {
        self.log_writes.is_deleting = is_deleting;
    }

    /// Begins a round: proposes the batched writes, takes the `Ready` and adds it to `begun`.
    pub(crate) fn begin_round(&mut self, now: Instant, begun: &mut Begun, output: &mut Output) {
        if self.is_paused() {
            return;
        }
        self.propose_batch(now);
        self.request_read_indexes(now);
        if self.reads.has_queued_remote() && self.has_own_entry_applied() && self.lease.holds(now) {
            let committed = self.raft.raft.raft_log.committed;
            self.reads.confirm_remote(committed, now);
        }
        if self.has_own_entry_applied()
            && let Some(read_ctx) = self.reads.start_request(self.me.get_id(), now)
        {
            self.raft.read_index(read_ctx);
        }
        output.messages.extend(self.probe_leader());
        if !self.raft.has_ready() {
            return;
        }

        let apply_limit = self.apply_limit();
        self.raft.raft.set_max_committed_size_per_ready(apply_limit);
        let mut ready = self.raft.ready();
        // Within one round the peer may have lost leadership and won another term.
        if ready.ss().is_some() || self.role.led.is_some_and(|term| term != self.term()) {
            self.role_changed(output);
        }
        for state in ready.take_read_states() {
            if let Some(began) = self.reads.confirmed(&state.request_ctx, state.index) {
                self.lease.renew(began);
            }
        }
        let committed = ready.take_committed_entries();
        for entry in &committed {
            self.proposals.committed(Position::from(entry));
        }
        if !self.has_given_up_log() {
            self.unapplied.extend(committed);
        }
        if !ready.snapshot().is_empty() {
            return self.restore(ready, output);
        }
        // raft-rs has processed the message of a received snapshot, and has not accepted it.
        self.incoming.received = None;
        self.advance(ready, begun);
        self.charge_backlog();
    }

    /// Adds the changes of `ready` to the round's log batch, and queues its messages.
    fn advance(&mut self, mut ready: Ready, begun: &mut Begun) {
        let changes_vote = self.save_hard_state(&ready);
        let mut held = self.wrap_all(ready.take_persisted_messages());
        let mut messages = self.wrap_all(ready.take_messages());
        // A leader whose term is not persisted could, after a crash, send different entries for the
        // same indexes.
        if changes_vote || self.log_writes.pending.iter().any(|it| it.changes_vote) {
            held.append(&mut messages);
        }
        self.take_early_messages(&mut messages, &mut begun.early_messages);
        self.outbox.push_all(messages);
        let (ready_number, entries) = (ready.number(), ready.take_entries());
        self.raft.mut_store().append(ready_number, &entries);
        self.raft.advance_append_async(ready);
        // A higher commit index alone need not be written: the apply state has it too.
        if changes_vote || !entries.is_empty() {
            let last_index = self.raft.store().last().index;
            self.add_to_log_batch(entries, last_index, &mut begun.log);
            begun.writers.push(self.region().get_id());
            self.log_writes.pending.push_back(PendingWrite {
                ready_number,
                messages: held,
                changes_vote,
            });
        } else if let Some(last) = self.log_writes.pending.back_mut() {
            last.ready_number = ready_number;
            last.messages.append(&mut held);
        } else {
            self.persisted(ready_number, held);
        }
    }

    /// Takes the hard state of `ready`. Returns whether the term or the vote changed: other peers
    /// rely on both, so they must be synced.
    pub(super) fn save_hard_state(&mut self, ready: &Ready) -> bool {
        let Some(state) = ready.hs() else {
            return false;
        };
        let before = std::mem::replace(&mut self.log_writes.saved, state.clone());
        assert!(
            before.term <= state.term && before.commit <= state.commit,
            "region {} goes back from {before:?} to {state:?}",
            self.region().get_id()
        );
        if !persists_conf_changes() && self.raft.raft.prs().is_singleton() {
            self.log_writes.saved.commit = before.commit;
        }
        fail_point!("raftstore_vote_forgotten", |_| false);
        state.term != before.term || state.vote != before.vote
    }

    /// Adds the entries and the Raft state to `batch`. An uninitialized peer has no entries, but
    /// may have voted.
    pub(super) fn add_to_log_batch(
        &mut self,
        entries: Vec<Entry>,
        last_index: u64,
        batch: &mut LogBatch,
    ) {
        let region_id = self.region().get_id();
        self.log_size.add(&entries);
        let mut state = RaftLocalState::default();
        state.set_hard_state(self.log_writes.saved.clone());
        state.set_last_index(last_index);
        batch.push(region_id, LogChange::Append(entries));
        batch.push(region_id, LogChange::State(state));
    }

    /// Completes the oldest pending write, which is synced.
    pub(crate) fn log_written(&mut self) {
        let write = self.log_writes.pending.pop_front();
        let write = write.expect("a log write completes once");
        if !self.is_quarantined() {
            self.persisted(write.ready_number, write.messages);
        }
    }

    pub(super) fn persisted(&mut self, ready_number: u64, messages: Vec<RaftMessage>) {
        self.raft.mut_store().persisted(ready_number);
        self.raft.on_persist_ready(ready_number);
        self.outbox.push_all(messages);
    }

    /// Handles a disk that fills up during a round. Pending proposals may still be applied once
    /// space is freed.
    ///
    /// If other peers can serve the clients meanwhile, the responses wait until the outcome is
    /// known.
    pub(crate) fn stalled(&mut self) {
        if !self.raft.raft.prs().is_singleton() {
            return;
        }
        let error = kv::region_error::undetermined_while_disk_full().into();
        self.proposals.fail_blind_writes(&error);
    }
}
