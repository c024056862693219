//! Routes the first half of a round: the `Ready`, its log write, and the apply of its entries.

use engine_traits::KvEngine;
use raft::Ready;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::Result;
use crate::apply::ApplyResult;
use crate::log::Position;
use crate::output::Output;
use crate::peer::log_writes::Persisted;
use crate::peer::{ApplyTasks, Peer, unapplied};
use crate::round::Begun;

impl<L: RaftLog> Peer<L> {
    /// Returns whether the peer has work for a round.
    pub(crate) fn has_work(&self) -> bool {
        !self.outbox.is_empty() || self.can_apply() || (!self.is_paused() && self.has_input())
    }

    fn has_input(&self) -> bool {
        let facts = self.group.facts();

        self.group.has_ready()
            || self.proposals.has_batch()
            || self.vote_guard.needs_probe()
            || self.follower_reads.has_requests(&facts)
            || (self.leader_reads.has_queued() && facts.has_own_entry_applied())
    }

    /// Begins a round: proposes the batched writes, takes the `Ready` and adds it to `begun`.
    pub(crate) fn begin_round(&mut self, now: Instant, begun: &mut Begun, output: &mut Output) {
        if self.is_paused() {
            return;
        }
        self.propose_batch(now);

        let requests = self.follower_reads.take_requests(&self.group.facts(), now);
        self.send(requests);

        let facts = self.group.facts();
        let apply_bytes_max = unapplied::bytes_max(&facts);
        output.messages.extend(self.vote_guard.take_probe(&facts));
        if let Some(request_id) = self.leader_reads.start_request(&facts, &self.lease, now) {
            self.group.read_index(request_id);
        }

        if self.group.has_ready() {
            let ready = self.group.ready(apply_bytes_max);
            self.handle_ready(ready, begun, output);
        }
    }

    fn handle_ready(&mut self, mut ready: Ready, begun: &mut Begun, output: &mut Output) {
        if ready.ss().is_some() || self.role.has_led_earlier_term(&self.group.facts()) {
            self.role_changed(output);
        }

        for state in ready.take_read_states() {
            if let Some(began) = self.leader_reads.confirmed(&state.request_ctx, state.index) {
                self.lease.renew(began);
            }
        }

        let committed = ready.take_committed_entries();
        for entry in &committed {
            self.proposals.committed(Position::from(entry));
        }
        if !self.has_given_up_log() {
            self.unapplied.committed(committed);
        }

        self.log_writes
            .set_hard_state(&self.group.facts(), ready.hs());
        match self.incoming_snapshot.take_if_accepted(ready.snapshot()) {
            Some(received) => self.begin_restore(received, ready, output),
            None if ready.snapshot().is_empty() => self.write_ready(ready, begun),
            None => self.quarantine("snapshot files are missing".to_owned()),
        }
    }

    /// Adds the changes of `ready` to the round's log batch, and queues its messages.
    fn write_ready(&mut self, mut ready: Ready, begun: &mut Begun) {
        let mut persisted = Persisted {
            ready_number: ready.number(),
            messages: self.wrap_all(ready.take_persisted_messages()),
        };

        let messages = self.wrap_all(ready.take_messages());
        if self.log_writes.is_vote_unsynced() {
            persisted.messages.extend(messages);
        } else {
            let facts = self.group.facts();
            self.outbox
                .push_or_send_early(&facts, messages, &mut begun.early_messages);
        }

        let entries = ready.take_entries();
        self.compaction.appended(&entries);
        self.unapplied.count_appended(&self.group.facts(), &entries);
        self.group.append(ready, &entries);

        let facts = self.group.facts();
        if let Some(persisted) = self.log_writes.add(&facts, entries, persisted, begun) {
            self.persisted(persisted);
        }
        self.charge_backlog();
    }

    /// Completes the oldest pending write, which is synced.
    pub(crate) fn log_written(&mut self) {
        let persisted = self.log_writes.complete();

        if !self.is_quarantined() {
            self.persisted(persisted);
        }
    }

    pub(super) fn persisted(&mut self, persisted: Persisted) {
        self.group.persisted(persisted.ready_number);
        self.outbox.push_all(persisted.messages);
    }

    pub(crate) fn is_writing_log(&self) -> bool {
        self.log_writes.is_writing()
    }

    pub(crate) fn pending_log_changes(&self) -> usize {
        self.log_writes.pending_changes()
    }

    pub(crate) fn set_deleting_entries(&mut self, is_deleting: bool) {
        self.log_writes.set_deleting(is_deleting);
    }

    /// Returns whether an apply task of this peer is in flight.
    pub(crate) fn is_applying(&self) -> bool {
        self.unapplied.is_applying()
    }

    /// Returns whether a round can apply or submit entries.
    pub(crate) fn can_apply(&self) -> bool {
        self.unapplied.can_apply() && !self.is_apply_stopped()
    }

    /// Returns whether the peer would not apply an entry if it had one.
    fn is_apply_stopped(&self) -> bool {
        self.unapplied.is_ingest_stalled()
            || self.is_quarantined()
            || self.merge_source.is_frozen()
            || self.merge_target.stops_apply()
    }

    /// Returns whether further entries would pile up in memory outside the store's budget.
    pub(crate) fn is_stopped_with_backlog(&self) -> bool {
        self.is_apply_blocked() && !self.is_applying() && !self.can_apply()
    }

    /// Charges the entries that a follower will apply to its store.
    pub(super) fn charge_backlog(&mut self) {
        if self.is_leader() || self.is_quarantined() || self.has_given_up_log() {
            self.unapplied.release_backlog();
            return;
        }

        let unstable_bytes = self.group.unstable_bytes();
        let mut size = self.unapplied.size(&self.log_writes, unstable_bytes);

        // A peer whose apply has stopped would use up the budget and stop all other regions too.
        if self.is_apply_stopped() && !self.is_applying() {
            size.memory_bytes = 0;
        }

        self.unapplied.charge_backlog(&self.group.facts(), size);
    }

    /// Applies the committed entries to `batch`, or submits them for async apply.
    pub(crate) fn apply_committed<E: KvEngine>(
        &mut self,
        engine: &E,
        batch: &mut E::WriteBatch,
        tasks: &mut ApplyTasks,
    ) -> Result<()> {
        self.unapplied
            .apply(self.group.apply_mut(), engine, batch, tasks)
    }

    pub(crate) fn needs_synced_apply(&self) -> bool {
        self.unapplied.needs_sync()
    }

    /// Takes the result of an apply task. The changes are in the engine when the round ends.
    pub(crate) fn finish_async_apply(&mut self, result: std::result::Result<ApplyResult, String>) {
        self.unapplied.end_task();

        match result {
            Ok(result) => {
                *self.group.apply_mut() = result.apply;
                self.unapplied.finish_batch(result.applied, result.rest);
            }
            Err(what) => self.quarantine(what),
        }
    }
}
