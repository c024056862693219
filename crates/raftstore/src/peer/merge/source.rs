//! The source of a merge after `PrepareMerge`: it asks for the commit or the rollback, and catches
//! up for its target.

use fail::fail_point;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest, CommitMergeRequest};
use kvproto::raft_serverpb::{ExtraMessageType, MergeState, RaftMessage};
use raft::{GetEntriesContext, Storage as _};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::members;
use crate::peer::extra_message;

/// The `extra_ctx` of a rollback request whose sender knows that the merge cannot commit. TiKV's
/// peers only suspect it, so a quorum of them must agree.
const CERTAIN: &[u8] = &[19];

/// Returns true, except in the mutant with which the simulator proves its check.
fn catches_up() -> bool {
    fail_point!("raftstore_merge_source_behind", |_| false);
    true
}

impl<L: RaftLog> Peer<L> {
    pub(crate) fn merge_state(&self) -> Option<&MergeState> {
        self.apply.merge_state()
    }

    /// Returns for how many whole election timeouts this source has been merging.
    pub(crate) fn merging_timeouts(&self) -> usize {
        let ticks = self.merge.as_ref().map_or(0, |merge| merge.prepared_ticks);
        ticks / self.context.config.election_ticks
    }

    /// Returns the target as it was before the merge, if this source is known to be merged.
    pub(crate) fn merged_into(&self) -> Option<&Region> {
        self.merge.as_ref()?.merged_into.as_ref()
    }

    pub(crate) fn set_merged_into(&mut self, target: Region) {
        let merge = self.merge_mut();
        merge.is_due |= merge.merged_into.replace(target).is_none();
    }

    /// Returns whether the peer has stopped, so that its target can take over its data.
    pub(crate) fn is_frozen(&self) -> bool {
        self.merge.as_ref().is_some_and(|it| it.is_frozen)
    }

    /// Returns the `CommitMerge` for the target, unless the entries that it carries are compacted.
    pub(crate) fn commit_merge_request(&self) -> Option<CommitMergeRequest> {
        let state = self.merge_state()?;
        let (low, commit) = (state.get_min_index(), state.get_commit());
        let mut request = CommitMergeRequest::default();
        request.set_source(self.region().clone());
        request.set_commit(commit);
        if low <= commit {
            let context = GetEntriesContext::empty(false);
            let entries = self.raft.store().entries(low, commit + 1, None, context);
            request.set_entries(entries.ok()?.into());
        }
        Some(request)
    }

    /// Asks for the rollback of a merge that can no longer commit.
    pub(crate) fn request_rollback(&mut self, now: Instant) {
        let Some(commit) = self.merge_state().map(MergeState::get_commit) else {
            return;
        };
        if self.is_leader() {
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::RollbackMerge);
            request.mut_rollback_merge().set_commit(commit);
            self.propose_merge_command(request, now);
        } else if let Some(leader) = self.leader() {
            let kind = ExtraMessageType::MsgWantRollbackMerge;
            let mut message = extra_message(self.region(), &self.me, leader, kind);
            message.mut_extra_msg().set_index(commit);
            message.set_extra_ctx(CERTAIN.to_vec());
            self.outbox.push(message);
        }
    }

    pub(crate) fn receive_rollback_request(&mut self, message: &RaftMessage, now: Instant) {
        let commit = self.merge_state().map(MergeState::get_commit);
        if !self.is_leader() || commit != Some(message.get_extra_msg().get_index()) {
            return;
        }
        let sets = members::voters(self.region());
        let votes = &mut self.merge_mut().rollback_votes;
        votes.insert(message.get_from_peer().get_id());
        let has_quorum = sets
            .iter()
            .all(|set| set.intersection(votes).count() * 2 > set.len());
        if has_quorum || message.get_extra_ctx() == CERTAIN {
            self.request_rollback(now);
        }
    }

    /// Completes and commits the log with the entries of a committed `CommitMerge`. Returns `false`
    /// if this replica cannot reach the merge.
    pub(crate) fn catch_up_for_merge(
        &mut self,
        request: &CommitMergeRequest,
        now: Instant,
    ) -> bool {
        if self.is_quarantined() || !self.is_initialized() || self.has_given_up_log() {
            return false;
        }
        let commit = request.get_commit();
        let merge = self.merge_mut();
        (merge.awaited_index, merge.is_due) = (Some(commit), true);
        let committed = self.raft.raft.raft_log.committed;
        // The target asks again after a snapshot is restored.
        if committed >= commit || !catches_up() || self.is_restoring() || self.raft.snap().is_some()
        {
            return true;
        }
        let all = request.get_entries();
        let entries = &all[all.partition_point(|it| it.index <= committed)..];
        let before = entries.first().map_or(commit, |first| first.index - 1);
        let is_whole = entries.iter().map(|it| it.index).eq(before + 1..=commit);
        let term = self.raft.raft.raft_log.term(before).unwrap_or_default();
        if !is_whole || term == 0 {
            return false;
        }
        self.step_down(now);
        if let Some(last) = entries.last().filter(|last| last.term > self.term()) {
            self.raft.raft.become_follower(last.term, raft::INVALID_ID);
            self.set_election_timeout();
        }
        let log = &mut self.raft.raft.raft_log;
        log.maybe_append(before, term, commit, entries).is_some()
    }

    pub(crate) fn is_awaited_by_merge_target(&self) -> bool {
        self.merge
            .as_ref()
            .is_some_and(|it| it.awaited_index.is_some())
    }

    /// Freezes the peer if it has applied what its target waits for. Returns that index.
    pub(crate) fn freeze_for_merge(&mut self, now: Instant) -> Option<u64> {
        let index = self.merge.as_ref()?.awaited_index?;
        let is_idle = !self.is_applying() && self.takes_snapshot();
        if !is_idle || (self.apply.applied().index < index && catches_up()) {
            return None;
        }
        self.step_down(now);
        let merge = self.merge_mut();
        (merge.awaited_index, merge.is_frozen) = (None, true);
        Some(index)
    }
}
