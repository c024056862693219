//! The target of a merge: it proposes `CommitMerge`, and waits for its source before it applies it.

use kvproto::metapb::RegionEpoch;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest, CommitMergeRequest};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::Feature;
use crate::apply::CANCELLED_BY_TARGET;
use crate::output::{Event, Output};
use crate::peer::Notice;

impl<L: RaftLog> Peer<L> {
    /// Proposes `CommitMerge`, if this peer is the leader and still has the epoch that the source
    /// has named.
    pub(crate) fn propose_commit_merge(
        &mut self,
        epoch: &RegionEpoch,
        commit_merge: CommitMergeRequest,
        now: Instant,
    ) {
        // Waiting would deadlock: a flashback client prepares all regions before it finishes
        // any, and the source rejects that while it is merging.
        if self.region().get_is_in_flashback() {
            return self.cancel_merge(epoch, now);
        }

        if self.region().get_region_epoch() == epoch {
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::CommitMerge);
            request.set_commit_merge(commit_merge);
            self.propose_merge_command(request, now);
        }
    }

    /// Cancels the merges that have named `epoch` of this region, or asks the leader to. That is
    /// always safe: of this command and `CommitMerge`, only the first in the log takes effect.
    pub(crate) fn cancel_merge(&mut self, epoch: &RegionEpoch, now: Instant) {
        if self.region().get_region_epoch() != epoch || !self.supports(Feature::CancelMerge) {
            return;
        }

        if self.is_leader() {
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::RollbackMerge);
            request.mut_rollback_merge().set_commit(CANCELLED_BY_TARGET);
            self.propose_merge_command(request, now);
        } else if let Some(leader) = self.leader().cloned() {
            self.send_notice(&leader, Notice::CancelMerge);
        }
    }

    pub(in crate::peer) fn await_merge_source(&mut self, request: CommitMergeRequest) {
        let merge = self.merge_mut();
        (merge.awaited_source, merge.is_due) = (Some(request), true);
    }

    /// Returns the `CommitMerge` whose source must catch up.
    pub(crate) fn awaited_merge_source(&self) -> Option<&CommitMergeRequest> {
        let merge = self.merge.as_ref().filter(|it| !it.has_lost_source)?;
        merge.awaited_source.as_ref()
    }

    fn awaits(&self, source_id: u64) -> bool {
        let awaited = self.awaited_merge_source();
        awaited.is_some_and(|it| it.get_source().get_id() == source_id)
    }

    /// Lets apply continue.
    pub(crate) fn merge_source_ready(&mut self, source_id: u64) {
        if self.awaits(source_id) {
            self.merge_mut().awaited_source = None;
        }
    }

    /// Gives up on the log, because this store no longer has the data of the source.
    pub(crate) fn merge_source_lost(&mut self, source_id: u64, now: Instant) {
        if self.awaits(source_id) {
            let region_id = self.region().get_id();
            tracing::info!(
                region_id,
                source_id,
                "merge source is gone, requesting a snapshot"
            );
            let merge = self.merge_mut();
            (merge.has_lost_source, merge.is_due) = (true, true);
            self.unapplied.discard_waiting();
            self.step_down(now);
        }
    }

    pub(in crate::peer) fn has_lost_merge_source(&self) -> bool {
        self.merge.as_ref().is_some_and(|it| it.has_lost_source)
    }

    pub(crate) fn request_snapshot_if_source_is_lost(&mut self) {
        if self.has_lost_merge_source() && self.takes_snapshot() {
            // raft-rs rejects this without a leader, or if it has asked already.
            let _ = self.raft.request_snapshot();
        }
    }

    /// Handles an applied `CommitMerge`.
    pub(in crate::peer) fn merged(&mut self, source_id: u64, output: &mut Output) {
        if let Some(meta) = self.meta() {
            meta.merge_claims(source_id, self.region());
        }
        let version = self.region().get_region_epoch().get_version();
        let merge = self.merge_mut();
        (merge.taken_source, merge.merged_version) = (Some(source_id), version);
        self.range_changed(output);
        if self.is_leader() {
            let region_id = self.region().get_id();
            tracing::info!(region_id, source_id, "merged a region");
            // The peer has become the leader of the source's range.
            output.events.push(Event::Role {
                region_id,
                term: self.term(),
                leads: true,
            });
        }
    }

    pub(crate) fn take_merged_source(&mut self) -> Option<u64> {
        self.merge.as_mut()?.taken_source.take()
    }
}
