//! The Raft group of one peer: the raft-rs node, its log, and the state that the log is applied to.
//!
//! This is the only code that changes the raft-rs node. It knows nothing of leases, proposals in
//! flight or merges: the other parts decide on its [`Facts`], and the peer carries their decisions
//! out with the methods here.

mod elections;
mod load;
mod replication;

use std::cell::RefMut;
use std::collections::BTreeSet;
use std::sync::Arc;

use kvproto_messages::eraftpb::HardState;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::MergeState;
use liveness::Liveness;
use raft::{Raft, RawNode, StateRole};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Facts, OutgoingSnapshot, StoreContext};
use crate::apply::Apply;
use crate::log::RegionLog;
use crate::{SharedAppliedIndex, StoreMeta, members};
pub(super) use replication::CommitBroadcast;

/// One peer's state of its Raft group.
pub(super) struct RaftGroup<L: RaftLog> {
    context: StoreContext<L>,
    me: metapb::Peer,
    node: RawNode<RegionLog<L>>,
    apply: Apply,
    /// The applied index for stale reads on other threads.
    shared_applied_index: SharedAppliedIndex,
    liveness: Option<Arc<Liveness>>,
    /// The elections that this peer has started since it last won one.
    elections: u64,
    /// When the election timeout would have ended, while a slow store extends it.
    timeout_extended_since: Option<Instant>,
}

impl<L: RaftLog> RaftGroup<L> {
    pub(super) fn facts(&self) -> Facts<'_> {
        let raft = &self.node.raft;
        let log = self.node.store();

        Facts {
            store_id: self.context.store_id,
            seed: self.context.seed,
            config: &self.context.config,
            meta: self.apply.meta.as_deref(),
            liveness: self.liveness.as_deref(),
            me: &self.me,
            region: self.apply.region(),
            prepare_merge_index: self.apply.merge_state().map(MergeState::get_commit),
            role: raft.state,
            term: raft.term,
            leader_id: raft.leader_id,
            transferee: raft.lead_transferee,
            has_pending_conf_change: raft.has_pending_conf(),
            has_pending_snapshot: self.has_pending_snapshot(),
            progress: raft.prs(),
            truncated_index: log.truncated().index,
            applied: self.apply.applied(),
            commit_index: raft.raft_log.committed,
            appended_index: log.last().index,
            last_index: raft.raft_log.last_index(),
        }
    }

    pub(super) fn context(&self) -> &StoreContext<L> {
        &self.context
    }

    pub(super) fn me(&self) -> &metapb::Peer {
        &self.me
    }

    pub(super) fn raft(&self) -> &Raft<RegionLog<L>> {
        &self.node.raft
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.node.raft.hard_state()
    }

    pub(super) fn has_pending_snapshot(&self) -> bool {
        self.node.snap().is_some()
    }

    pub(super) fn apply(&self) -> &Apply {
        &self.apply
    }

    pub(super) fn apply_mut(&mut self) -> &mut Apply {
        &mut self.apply
    }

    /// The log holds this part, because raft-rs requests snapshots from its storage.
    pub(super) fn outgoing_snapshot(&self) -> RefMut<'_, OutgoingSnapshot> {
        self.node.store().outgoing_snapshot()
    }

    /// Makes the peer part of a store, which from now on grants its catch-up traffic.
    pub(super) fn join_store(&mut self, meta: &Arc<StoreMeta>) {
        self.apply.meta = Some(meta.clone());

        fail::fail_point!("raftstore_catch_up_unbounded", |_| ());
        self.node.mut_store().grant(Vec::new());
    }

    pub(super) fn enable_liveness(&mut self, liveness: &Arc<Liveness>) {
        self.liveness = Some(liveness.clone());
    }

    /// Takes this peer's role from the region metadata, unless the peer has been removed.
    pub(super) fn update_own_role(&mut self) {
        if let Some(me) = members::by_id(self.apply.region(), self.me.get_id()) {
            self.me = me.clone();
        }
    }

    pub(super) fn shared_applied_index(&self) -> SharedAppliedIndex {
        self.shared_applied_index.clone()
    }

    pub(super) fn publish_applied_index(&self) {
        self.shared_applied_index.set(self.apply.applied().index);
    }

    pub(super) fn revoke_applied_index(&mut self) {
        self.shared_applied_index.revoke();
    }

    /// Frees the buffers for work in flight. They take kilobytes, and an idle peer needs none.
    pub(super) fn shrink(&mut self) {
        self.node.raft.maybe_free_inflight_buffers();
        self.node.raft.raft_log.unstable.entries.shrink_to_fit();
        self.node.mut_store().shrink();
    }

    /// Panics if raft-rs, the log and the applied state disagree. They may while a snapshot is
    /// pending.
    pub(super) fn check_invariants(&self, is_writing_log: bool) {
        let facts = self.facts();
        let region_id = facts.region_id();
        let applied = facts.applied.index;

        let indexes = [
            facts.truncated_index,
            applied,
            facts.commit_index,
            facts.last_index,
        ];
        assert!(
            indexes.is_sorted(),
            "region {region_id} has the truncated, applied, commit and last index {indexes:?}"
        );

        let persisted = self.node.raft.raft_log.persisted;
        let first_unpersisted = self.node.store().first_unpersisted();
        assert!(
            applied <= persisted && persisted < first_unpersisted,
            "region {region_id} has applied {applied} and persisted {persisted}, but the log lacks \
             {first_unpersisted}"
        );
        assert!(
            is_writing_log || first_unpersisted == facts.appended_index + 1,
            "region {region_id} has unpersisted entries without a pending write"
        );
        assert_eq!(
            facts.truncated_index,
            self.apply.progress().get_truncated_state().get_index(),
            "region {region_id} has two truncated indexes"
        );

        let voters: BTreeSet<u64> = facts.voter_sets().into_iter().flatten().collect();
        let voters_in_raft = facts.progress.conf().voters().ids().iter().collect();
        assert_eq!(
            voters, voters_in_raft,
            "region {region_id} and raft-rs have other voters"
        );
        assert!(
            !facts.is_initialized() || facts.member(facts.peer_id()) == Some(&self.me),
            "region {region_id} does not list its local peer"
        );
    }
}
