//! Routes the steps of a merge, on its source and on its target. `merge` has the protocol.

use kvproto_messages::metapb::{Region, RegionEpoch};
use kvproto_messages::raft_cmdpb::{AdminCmdType, AdminRequest, CommitMergeRequest};
use kvproto_messages::raft_serverpb::{MergeState, RaftMessage};
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::Feature;
use crate::apply::CANCELLED_BY_TARGET;
use crate::command::{AdminCommand, RequestContext};
use crate::output::Output;
use crate::peer::merge::{self, CatchUp, IgnoredReply, MergeSource, MergeTarget, PrepareStep};
use crate::peer::wire::commands;
use crate::peer::{Notice, Peer, TakeLocks};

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

    /// Proposes `CommitMerge` or `RollbackMerge`, if this peer is a leader that can. The store
    /// repeats either until it takes effect.
    fn propose_merge_command(&mut self, request: AdminRequest, now: Instant) {
        let context = RequestContext {
            ctx: self.request_context(),
            ..RequestContext::default()
        };

        let admission = self.admission(now);
        if admission
            .check_admin_context(&context, request.get_cmd_type())
            .is_ok()
        {
            self.propose_admin(request, Box::new(IgnoredReply), now);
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

        let facts = self.group.facts();
        let requested = command.request.mut_prepare_merge().mut_target();
        let checked = self
            .admission(now)
            .check_admin_context(&command.envelope, AdminCmdType::PrepareMerge)
            .and_then(|()| merge::check_prepare(&facts, &self.membership, requested, target));

        match checked {
            Ok(target) => *requested = target,
            Err(error) => return command.reply.finish(Err(error)),
        }
        self.merge_preparation.begin(&facts, command, take_locks);
    }

    pub(super) fn continue_prepare_merge(&mut self, now: Instant) {
        match self
            .merge_preparation
            .next_step(&self.group.facts(), &self.proposals)
        {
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
        let Some(prepare_index) = self.merge_state().map(MergeState::get_commit) else {
            return;
        };

        if self.is_leader() {
            self.propose_merge_command(commands::rollback_merge(prepare_index), now);
        } else if let Some(request) = merge::rollback_request(&self.group.facts(), prepare_index) {
            self.outbox.push(request);
        }
    }

    pub(crate) fn receive_rollback_request(&mut self, request: &RaftMessage, now: Instant) {
        let facts = self.group.facts();

        if let Some(prepare_index) = self.merge_state().map(MergeState::get_commit)
            && self
                .merge_source
                .receive_rollback_request(&facts, prepare_index, request)
        {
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

        match merge::plan_catch_up(&self.group.facts(), request) {
            CatchUp::Wait => true,
            CatchUp::Impossible => false,
            CatchUp::Append {
                previous_index,
                entries,
            } => {
                let Some(previous) = self.group.find_entry(previous_index) else {
                    return false;
                };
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

        let index = self
            .merge_source
            .freeze(self.group.apply().applied().index)?;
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

    /// Proposes `CommitMerge`, if this peer is the leader and still has the epoch that the source
    /// has named.
    pub(crate) fn propose_commit_merge(
        &mut self,
        epoch: &RegionEpoch,
        request: CommitMergeRequest,
        now: Instant,
    ) {
        // Waiting would deadlock: a flashback client prepares all regions before it finishes any,
        // and the source rejects that while it is merging.
        if self.region().get_is_in_flashback() {
            self.cancel_merge(epoch, now);
        } else if self.region().get_region_epoch() == epoch {
            self.propose_merge_command(commands::commit_merge(request), now);
        }
    }

    /// Cancels the merges that have named `epoch` of this region, or asks the leader to. That is
    /// always safe: of this command and `CommitMerge`, only the first in the log takes effect.
    pub(crate) fn cancel_merge(&mut self, epoch: &RegionEpoch, now: Instant) {
        let facts = self.group.facts();
        if facts.region.get_region_epoch() != epoch || !facts.supports(Feature::CancelMerge) {
            return;
        }

        match facts.is_leader() {
            true => self.propose_merge_command(commands::rollback_merge(CANCELLED_BY_TARGET), now),
            false => self.outbox.notify_leader(&facts, Notice::CancelMerge),
        }
    }

    /// Gives up on the log, because this store no longer has the data of the source.
    pub(crate) fn merge_source_lost(&mut self, source_id: u64, now: Instant) {
        if self
            .merge_target
            .source_lost(&self.group.facts(), source_id)
        {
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
        let facts = self.group.facts();
        if let Some(meta) = facts.meta {
            meta.merge_claims(source_id, facts.region);
        }
        self.merge_target.merged(&facts, source_id);
        self.range_changed(output);

        // The peer has become the leader of the source's range.
        if self.is_leader() {
            tracing::info!(
                region_id = self.region().get_id(),
                source_id,
                "merged a region"
            );
            self.report_role(output);
        }
    }
}
