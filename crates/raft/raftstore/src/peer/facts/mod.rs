//! The facts on which the parts of a peer decide: a read-only view of its Raft group.
//!
//! Facts are cheap to build, and borrow the group. So they cannot outlive a change of the group,
//! and a unit test can make them without a log, an engine or a store.

#[cfg(test)]
pub(super) mod fixture;

use std::collections::BTreeSet;
use std::fmt::Display;

use kv::region_check::PeerState;
use kv::region_error;
use kvproto_messages::{kvrpcpb, metapb};
use liveness::Liveness;
use raft::{ProgressState, ProgressTracker, StateRole};

use crate::command::{ReadView, Rejection};
use crate::log::Position;
use crate::{Config, StoreMeta, members, rejections};

/// The state of a Raft group, as one of its peers sees it at one moment.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) store_id: u64,
    /// The seed from which the store derives all of its pseudo-random numbers.
    pub(super) seed: u64,
    pub(super) config: &'a Config,
    /// `None` for a peer that runs without a store.
    pub(super) meta: Option<&'a StoreMeta>,
    /// `None` unless store liveness is enabled.
    pub(super) liveness: Option<&'a Liveness>,

    pub(super) me: &'a metapb::Peer,
    /// The region metadata as of the applied index.
    pub(super) region: &'a metapb::Region,
    /// The index of `PrepareMerge`, if the region is the source of a prepared merge.
    pub(super) prepare_merge_index: Option<u64>,

    pub(super) role: StateRole,
    pub(super) term: u64,
    /// 0 if no leader is known.
    pub(super) leader_id: u64,
    /// The peer to which this leader is transferring its leadership.
    pub(super) transferee: Option<u64>,
    pub(super) has_pending_conf_change: bool,
    /// Whether raft-rs has accepted a snapshot that is not restored yet.
    pub(super) has_pending_snapshot: bool,
    /// The replication progress of each member. It is valid only on a leader.
    pub(super) progress: &'a ProgressTracker,

    /// The index of the last compacted entry.
    pub(super) truncated_index: u64,
    pub(super) applied: Position,
    pub(super) commit_index: u64,
    /// The last index that raft-rs has passed to the log in a `Ready`.
    pub(super) appended_index: u64,
    /// The last index, including the entries that no `Ready` has had yet.
    pub(super) last_index: u64,
}

impl<'a> Facts<'a> {
    pub(super) fn region_id(&self) -> u64 {
        self.region.get_id()
    }

    pub(super) fn peer_id(&self) -> u64 {
        self.me.get_id()
    }

    pub(super) fn is_initialized(&self) -> bool {
        !self.region.get_peers().is_empty()
    }

    pub(super) fn is_merging(&self) -> bool {
        self.prepare_merge_index.is_some()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.role == StateRole::Leader
    }

    /// Returns whether this peer is leader and has applied an entry of its term. Only then has it
    /// applied everything that earlier leaders committed.
    pub(super) fn has_own_entry_applied(&self) -> bool {
        self.is_leader() && self.applied.term == self.term
    }

    pub(super) fn knows_leader(&self) -> bool {
        self.leader_id != raft::INVALID_ID
    }

    pub(super) fn leader(&self) -> Option<&'a metapb::Peer> {
        self.member(self.leader_id)
    }

    pub(super) fn member(&self, peer_id: u64) -> Option<&'a metapb::Peer> {
        members::by_id(self.region, peer_id)
    }

    /// Returns the members other than this peer.
    pub(super) fn other_members(&self) -> impl Iterator<Item = &'a metapb::Peer> + use<'a> {
        let own_id = self.peer_id();
        let members = self.region.get_peers().iter();

        members.filter(move |member| member.get_id() != own_id)
    }

    /// Returns the voter sets that each need a quorum: one, or two in a joint state.
    pub(super) fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        members::voters(self.region)
    }

    /// Returns whether the voters for which `counts` holds are a quorum.
    pub(super) fn is_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        members::is_quorum(self.region, counts)
    }

    /// Returns whether the region has a single voter.
    pub(super) fn is_singleton(&self) -> bool {
        self.progress.is_singleton()
    }

    pub(super) fn match_index(&self, peer_id: u64) -> Option<u64> {
        self.progress.get(peer_id).map(|progress| progress.matched)
    }

    /// Returns whether a follower of this leader needs compacted entries, and so a snapshot.
    pub(super) fn is_pending(&self, peer_id: u64) -> bool {
        let matched = self.match_index(peer_id);

        self.is_leader() && matched.is_some_and(|matched| matched < self.truncated_index)
    }

    pub(super) fn pending_peers(&self) -> impl Iterator<Item = &'a metapb::Peer> {
        let members = self.region.get_peers().iter();

        members.filter(|member| self.is_pending(member.get_id()))
    }

    /// Returns the followers to which this leader has a snapshot in flight.
    pub(super) fn snapshot_receivers(&self) -> impl Iterator<Item = u64> {
        self.progress
            .iter()
            .filter(|(_, progress)| self.is_leader() && progress.state == ProgressState::Snapshot)
            .map(|(peer_id, _)| *peer_id)
    }

    pub(super) fn is_receiving_snapshot(&self, peer_id: u64) -> bool {
        self.snapshot_receivers()
            .any(|receiver| receiver == peer_id)
    }

    /// Store liveness detects a failed store seconds before Raft or PD does.
    pub(super) fn is_on_silent_store(&self, peer_id: u64) -> bool {
        match (self.liveness, self.member(peer_id)) {
            (Some(liveness), Some(member)) => liveness.is_silent(member.get_store_id()),
            _ => false,
        }
    }

    /// See [`StoreMeta::may_have_tikv_store`].
    pub(super) fn may_have_tikv_store(&self) -> bool {
        self.meta.is_none_or(StoreMeta::may_have_tikv_store)
    }

    /// Returns the state against which the context of a request is checked.
    pub(super) fn peer_state(&self) -> PeerState<'a> {
        PeerState {
            region: self.region,
            store_id: self.store_id,
            peer_id: self.peer_id(),
            leader: self.leader(),
            term: self.term,
        }
    }

    /// Returns a request context that matches this state.
    pub(super) fn request_context(&self) -> kvrpcpb::Context {
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(self.region_id());
        ctx.set_region_epoch(self.region.get_region_epoch().clone());
        ctx.set_peer(self.me.clone());
        ctx
    }

    pub(super) fn read_view(&self) -> ReadView {
        ReadView {
            region: self.region.clone(),
            term: self.term,
            applied: self.applied.index,
        }
    }

    pub(super) fn not_leader(&self) -> Rejection {
        region_error::not_leader(self.region_id(), self.leader()).into()
    }

    /// Returns a `NotLeader` error without a hint, for a peer that may still believe that it leads.
    pub(super) fn no_leader(&self) -> Rejection {
        region_error::not_leader(self.region_id(), None).into()
    }

    pub(super) fn not_ready(&self, reason: &str) -> Rejection {
        region_error::read_index_not_ready(self.region_id(), reason).into()
    }

    pub(super) fn invalid(&self, reason: impl Display) -> Rejection {
        rejections::invalid(self.region_id(), reason)
    }
}
