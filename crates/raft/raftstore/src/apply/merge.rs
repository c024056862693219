//! Applies the three commands of a region merge. `peer/merge` has the protocol.
//!
//! `CommitMerge` is the one command that depends on another region. Its outcome does not: apply
//! stops before the entry until the source on this store has applied its whole log.

use engine_traits::WriteBatch;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::{CommitMergeRequest, PrepareMergeRequest, RollbackMergeRequest};
use kvproto_messages::raft_serverpb::{MergeState, PeerState, RegionLocalState};

use super::{Apply, Outcome};
use crate::{Error, Result, states};

/// The `commit` of a `RollbackMerge` in the log of a target. No `PrepareMerge` has this index.
pub(crate) const CANCELLED_BY_TARGET: u64 = 0;

/// Returns whether `left` ends where `right` starts.
pub(crate) fn precedes(left: &Region, right: &Region) -> bool {
    !left.get_end_key().is_empty() && left.get_end_key() == right.get_start_key()
}

/// Returns `state`, except in the mutant with which the simulator proves its check.
pub(super) fn as_loaded(state: RegionLocalState) -> RegionLocalState {
    fail::fail_point!(
        "raftstore_merge_forgotten",
        state.get_state() == PeerState::Merging,
        |_| {
            let mut forgetful = state.clone();
            forgetful.set_state(PeerState::Normal);
            forgetful
        }
    );
    state
}

impl Apply {
    /// Returns the merge that this region has prepared as the source, if any.
    pub(crate) fn merge_state(&self) -> Option<&MergeState> {
        (self.state.get_state() == PeerState::Merging).then(|| self.state.get_merge_state())
    }

    pub(super) fn prepare_merge(
        &mut self,
        index: u64,
        request: &PrepareMergeRequest,
        batch: &mut impl WriteBatch,
    ) -> Result<Outcome> {
        if let Some(meta) = &self.meta {
            meta.run_merge_hook()?;
        }
        // The new `conf_ver` invalidates the conf changes that follow in the log.
        let epoch = self.state.mut_region().mut_region_epoch();
        epoch.set_version(epoch.get_version() + 1);
        epoch.set_conf_ver(epoch.get_conf_ver() + 1);
        self.state.set_state(PeerState::Merging);
        let merge = self.state.mut_merge_state();
        merge.set_min_index(request.get_min_index());
        merge.set_target(request.get_target().clone());
        merge.set_commit(index);
        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::MergeStateChanged)
    }

    pub(super) fn rollback_merge(
        &mut self,
        request: &RollbackMergeRequest,
        batch: &mut impl WriteBatch,
    ) -> Result<Outcome> {
        let prepared = self.merge_state().map(MergeState::get_commit);
        if prepared.is_none() && request.get_commit() == CANCELLED_BY_TARGET {
            return self.cancel_merge(batch);
        }
        if prepared != Some(request.get_commit()) {
            return Ok(self.reject("there is no such merge to roll back"));
        }
        let epoch = self.state.mut_region().mut_region_epoch();
        epoch.set_version(epoch.get_version() + 1);
        self.state.set_state(PeerState::Normal);
        self.state.clear_merge_state();
        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::MergeStateChanged)
    }

    /// Leaves the epoch that a source has named, which proves to the source that it can roll back.
    /// Only `conf_ver` changes, because reads and writes do not check it.
    fn cancel_merge(&mut self, batch: &mut impl WriteBatch) -> Result<Outcome> {
        let epoch = self.state.mut_region().mut_region_epoch();
        epoch.set_conf_ver(epoch.get_conf_ver() + 1);

        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::MergeStateChanged)
    }

    pub(super) fn commit_merge(
        &mut self,
        request: &CommitMergeRequest,
        batch: &mut impl WriteBatch,
    ) -> Result<Outcome> {
        let (source, mut merged) = (request.get_source(), self.region().clone());
        let source_id = source.get_id();
        if precedes(source, &merged) {
            merged.set_start_key(source.get_start_key().to_vec());
        } else if precedes(&merged, source) {
            merged.set_end_key(source.get_end_key().to_vec());
        } else {
            let what = format!("CommitMerge names region {source_id}, which is not adjacent");
            return Err(Error::corrupt(merged.get_id(), what));
        }
        let meta = self.meta.as_deref();
        if !meta.is_some_and(|meta| meta.take_merge_source(source_id, request.get_commit())) {
            return Ok(Outcome::AwaitsMergeSource(Box::new(request.clone())));
        }
        let epoch = merged.mut_region_epoch();
        epoch.set_version(
            epoch
                .get_version()
                .max(source.get_region_epoch().get_version())
                + 1,
        );
        let mut tombstone = RegionLocalState::default();
        tombstone.set_state(PeerState::Tombstone);
        tombstone.set_region(source.clone());
        tombstone
            .mut_merge_state()
            .set_target(self.region().clone());
        states::put_region_state(batch, &tombstone)?;
        states::delete_apply_state(batch, source_id);
        self.state.set_region(merged);
        states::put_region_state(batch, &self.state)?;
        Ok(Outcome::Merged { source_id })
    }
}
