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

use kvproto_messages::raft_cmdpb::AdminRequest;
use kvproto_messages::raft_serverpb::RaftMessage;

use crate::command::{Done, Rejection, Reply};
pub use prepare::TakeLocks;
pub(super) use prepare::{MergePreparation, PrepareStep, admit};
pub(crate) use source::MergeSource;
pub(super) use source::{CatchUp, plan_catch_up, roll_back};
pub(crate) use target::MergeTarget;
pub(super) use target::{cancel, commit};

/// How a peer asks for the commit or the rollback of a merge.
#[derive(Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "it is used at once, and never stored"
)]
pub(super) enum OutcomeRequest {
    Propose(AdminRequest),
    AskLeader(RaftMessage),
}

/// Ignores the result of a command whose caller can do without it.
pub(super) struct IgnoredReply;

impl Reply for IgnoredReply {
    fn finish(self: Box<Self>, _: Result<Done, Rejection>) {}
}
