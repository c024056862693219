//! Routes the steps of a merge, on its source and on its target. `merge` has the protocol.

use kvproto_messages::metapb::{Region, RegionEpoch};
use kvproto_messages::raft_cmdpb::CommitMergeRequest;
use kvproto_messages::raft_serverpb::{MergeState, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::command::AdminCommand;
use crate::output::Output;
use crate::peer::merge::{
    self, CatchUp, IgnoredReply, MergeSource, MergeTarget, OutcomeRequest, PrepareStep,
};
use crate::peer::{Peer, TakeLocks};

/// Both sides.
impl<L: RaftLog> Peer<L> {
    /// Returns whether the peer takes part in a merge, which needs its ticks.
    pub(super) fn is_in_merge(&self) -> bool {
        self.merge_preparation.is_active()
            || self.merge_source.is_active(&self.group.facts())
            || self.merge_target.stops_apply()
    }

    /// Returns whether the store must look at the merge after the next round.
    pub(crate) fn is_merge_due(&self) -> bool {
        self.merge_preparation.is_active()
            || self.merge_source.is_due()
            || self.merge_target.is_due()
    }

    pub(crate) fn take_merge_due(&mut self) -> bool {
        let is_source_due = self.merge_source.take_due();
        let is_target_due = self.merge_target.take_due();

        is_source_due || is_target_due
    }

    /// Carries out a step towards the outcome of a merge. The store repeats it until it has effect.
    fn request_outcome(&mut self, request: Option<OutcomeRequest>, now: Instant) {
        match request {
            Some(OutcomeRequest::Propose(request)) if self.admission(now).admits_own(&request) => {
                self.propose_admin(request, Box::new(IgnoredReply), now);
            }
            Some(OutcomeRequest::AskLeader(message)) => self.outbox.push(message),
            _ => {}
        }
    }
}

/// The source's side.
impl<L: RaftLog> Peer<L> {
    /// Returns whether the region is the source of a prepared merge, and so serves no requests.
    pub fn is_merging(&self) -> bool {
        self.merge_state().is_some()
    }

    pub(crate) fn merge_state(&self) -> Option<&MergeState> {
        self.group.apply().merge_state()
    }

    pub(crate) fn merge_source(&self) -> &MergeSource {
        &self.merge_source
    }

    /// Returns for how many whole election timeouts this source has been merging.
    pub(crate) fn merging_timeouts(&self) -> usize {
        self.merge_source.prepared_timeouts(&self.group.facts())
    }

    /// Starts a merge. `target` is this store's state of the target, if it can take part.
    pub(crate) fn prepare_merge(
        &mut self,
        mut command: AdminCommand,
        target: Option<Region>,
        take_locks: TakeLocks,
        now: Instant,
    ) {
        self.propose_batch(now);

        match merge::admit(&self.admission(now), &self.membership, &mut command, target) {
            Ok(()) => self
                .merge_preparation
                .begin(&self.group.facts(), command, take_locks),
            Err(error) => command.reply.finish(Err(error)),
        }
    }

    pub(super) fn continue_prepare_merge(&mut self, now: Instant) {
        let facts = self.group.facts();

        match self.merge_preparation.next_step(&facts, &self.proposals) {
            PrepareStep::Wait => {}
            PrepareStep::WriteLocks(locks) => self.add_to_batch(*locks, now),
            PrepareStep::Propose(command) => {
                self.propose_admin(command.request, command.reply, now);
                self.resubmit_held(now);
            }
            PrepareStep::GiveUp => self.resubmit_held(now),
        }
    }

    pub(crate) fn commit_merge_request(&self) -> Option<CommitMergeRequest> {
        self.group.commit_merge_request()
    }

    /// Asks for the rollback of a merge that can no longer commit.
    pub(crate) fn request_rollback(&mut self, now: Instant) {
        self.request_outcome(merge::roll_back(&self.group.facts()), now);
    }

    pub(crate) fn receive_rollback_request(&mut self, request: &RaftMessage, now: Instant) {
        let facts = self.group.facts();

        if self.merge_source.receive_rollback_request(&facts, request) {
            self.request_rollback(now);
        }
    }

    pub(crate) fn set_merged_into(&mut self, target: Region) {
        self.merge_source.set_merged_into(target);
    }

    /// Completes and commits the log with the entries of a `CommitMerge` that `target` has reached.
    /// Returns `false` if this replica cannot reach the merge.
    pub(crate) fn catch_up_for_merge(
        &mut self,
        target: Region,
        request: &CommitMergeRequest,
        now: Instant,
    ) -> bool {
        self.merge_source.set_merged_into(target);
        if self.is_quarantined() || !self.is_initialized() || self.has_given_up_log() {
            return false;
        }

        let commit = request.get_commit();
        self.merge_source.await_index(commit);
        if self.is_restoring() {
            return true;
        }

        let find_entry = |index| self.group.find_entry(index);
        match merge::plan_catch_up(&self.group.facts(), request, find_entry) {
            CatchUp::Wait => true,
            CatchUp::Impossible => false,
            CatchUp::Append { previous, entries } => {
                self.step_down(now);
                self.group.append_committed(previous, entries, commit)
            }
        }
    }

    /// Freezes the peer if it has applied what its target waits for. Returns that index.
    pub(crate) fn freeze_for_merge(&mut self, now: Instant) -> Option<u64> {
        if self.is_applying() || !self.takes_snapshot() {
            return None;
        }

        let applied = self.group.apply().applied();
        let index = self.merge_source.freeze(applied.index)?;
        self.step_down(now);
        Some(index)
    }
}

/// The target's side.
impl<L: RaftLog> Peer<L> {
    /// Returns the epoch version after the last merge into this peer since it was loaded, or 0.
    pub fn merged_version(&self) -> u64 {
        self.merge_target.merged_version()
    }

    pub(crate) fn merge_target(&mut self) -> &mut MergeTarget {
        &mut self.merge_target
    }

    /// Commits the merge whose source has named `epoch` of this region, if that is possible.
    pub(crate) fn propose_commit_merge(
        &mut self,
        epoch: &RegionEpoch,
        request: CommitMergeRequest,
        now: Instant,
    ) {
        self.request_outcome(merge::commit(&self.group.facts(), epoch, request), now);
    }

    /// Cancels the merges that have named `epoch` of this region.
    pub(crate) fn cancel_merge(&mut self, epoch: &RegionEpoch, now: Instant) {
        self.request_outcome(merge::cancel(&self.group.facts(), epoch), now);
    }

    /// Gives up on the log, because this store no longer has the data of the source.
    pub(crate) fn merge_source_lost(&mut self, source_id: u64, now: Instant) {
        let facts = self.group.facts();

        if self.merge_target.source_lost(&facts, source_id) {
            self.unapplied.discard_waiting();
            self.step_down(now);
        }
    }

    pub(crate) fn request_snapshot_if_source_is_lost(&mut self) {
        if self.merge_target.has_lost_source() {
            self.request_snapshot();
        }
    }

    /// Handles an applied `CommitMerge`.
    pub(super) fn merged(&mut self, source_id: u64, output: &mut Output) {
        self.merge_target.merged(&self.group.facts(), source_id);
        self.range_changed(output);

        // The peer has become the leader of the source's range.
        if self.is_leader() {
            self.report_role(output);
        }
    }
}
