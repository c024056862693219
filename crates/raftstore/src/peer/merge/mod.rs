//! Region merge: a *source* region gives its range and its data to an adjacent *target* region
//! whose replicas are on the same stores.
//!
//! 1. The source's leader holds new writes until every replica, learners included, has its whole
//!    log. Then it proposes `PrepareMerge`, which names the target and its epoch (`prepare`).
//! 2. A replica that has applied it is *merging*: it serves nothing and keeps its log. It asks the
//!    target's replica on its store to propose `CommitMerge`, which only the leader can.
//! 3. `CommitMerge` takes effect only in the named epoch of the target. It carries the last entries
//!    of the source, so each store can complete the source's log without the source's leader. The
//!    target waits until the source has applied them and is *frozen* (`source`, `target`). One
//!    synced write then makes the target larger and the source a tombstone.
//! 4. If the target has left that epoch in another way, `CommitMerge` can never take effect, and
//!    the source's leader proposes `RollbackMerge`. `store/merge` has the evidence that this needs.
//! 5. A target that is in flashback, or has not committed after four election timeouts, cancels the
//!    merge: it leaves the named epoch by a log entry, so that step 4 follows.
//!
//! A store that missed the merge gets a snapshot of the target, and destroys the source for it. A
//! target that reaches `CommitMerge` without its source requests a snapshot.

mod prepare;
mod source;
mod target;

use std::collections::BTreeSet;

use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminRequest, CommitMergeRequest};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::command::{Done, Rejection, Reply, RequestContext};
use crate::output::Output;
use prepare::Preparing;
pub use prepare::TakeLocks;

/// The part of a merge that is not persisted.
#[derive(Default)]
pub(super) struct Merge {
    /// On the source's leader, before `PrepareMerge` is proposed.
    preparing: Option<Preparing>,
    /// On the source's leader: the peers of TiKV that have asked for a rollback.
    rollback_votes: BTreeSet<u64>,
    /// On the source: the ticks since it applied `PrepareMerge`, or was loaded.
    prepared_ticks: usize,
    /// On the source, once the merge is known to be committed: the target before the merge.
    merged_into: Option<Region>,
    /// On the source: the index that the local target needs it to apply.
    awaited_index: Option<u64>,
    is_frozen: bool,
    /// On the target: the `CommitMerge` before which apply has stopped.
    awaited_source: Option<CommitMergeRequest>,
    has_lost_source: bool,
    /// On the target: the source that it has taken over, until the store has removed its peer.
    taken_source: Option<u64>,
    /// On the target: the epoch version after its last merge.
    merged_version: u64,
    /// The store must look at the merge after the next round.
    is_due: bool,
}

/// Ignores the result of a command that is repeated until it takes effect.
struct Repeated;

impl Reply for Repeated {
    fn finish(self: Box<Self>, _: Result<Done, Rejection>) {}
}

impl<L: RaftLog> Peer<L> {
    fn merge_mut(&mut self) -> &mut Merge {
        self.merge.get_or_insert_default()
    }

    /// Returns whether the region is the source of a prepared merge, and so serves no requests.
    pub fn is_merging(&self) -> bool {
        self.apply.merge_state().is_some()
    }

    /// Returns the epoch version after the last merge into this peer since it was loaded, or 0.
    pub fn merged_version(&self) -> u64 {
        self.merge.as_ref().map_or(0, |it| it.merged_version)
    }

    /// Returns whether the peer takes part in a merge, which needs its ticks.
    pub(super) fn is_in_merge(&self) -> bool {
        let is_active = |it: &Merge| {
            it.preparing.is_some() || it.merged_into.is_some() || it.awaited_source.is_some()
        };
        self.is_merging() || self.merge.as_deref().is_some_and(is_active)
    }

    pub(super) fn is_apply_stopped_by_merge(&self) -> bool {
        let merge = self.merge.as_ref();
        merge.is_some_and(|it| it.is_frozen || it.awaited_source.is_some())
    }

    /// Returns whether the store must look at the merge after the next round.
    pub(crate) fn is_merge_due(&self) -> bool {
        self.merge.as_ref().is_some_and(|it| it.is_due)
    }

    pub(crate) fn take_merge_due(&mut self) -> bool {
        let merge = self.merge.as_mut();
        merge.is_some_and(|it| std::mem::take(&mut it.is_due))
    }

    pub(super) fn tick_merge(&mut self) {
        if self.is_merging() {
            self.merge_mut().prepared_ticks += 1;
        }

        if self.is_in_merge() {
            let merge = self.merge_mut();
            merge.is_due = true;
            merge.preparing.iter_mut().for_each(Preparing::tick);
        }
    }

    /// Handles an applied `PrepareMerge` or `RollbackMerge`.
    pub(super) fn merge_state_changed(&mut self, output: &mut Output) {
        let merge = self.merge_mut();
        merge.rollback_votes.clear();
        merge.prepared_ticks = 0;
        merge.is_due = true;
        self.range_changed(output);
    }

    fn range_changed(&mut self, output: &mut Output) {
        self.lease
            .split(self.region().get_region_epoch().get_version());
        self.region_changed(output);
    }

    /// Proposes `CommitMerge` or `RollbackMerge`, if this peer is a leader that can.
    fn propose_merge_command(&mut self, request: AdminRequest, now: Instant) {
        let context = RequestContext {
            ctx: self.request_context(),
            ..RequestContext::default()
        };
        let checked = self.check_admin_context(&context, request.get_cmd_type(), now);
        if checked.is_ok() {
            self.propose_admin(request, Box::new(Repeated), now);
        }
    }
}
