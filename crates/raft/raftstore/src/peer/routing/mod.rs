//! The methods of [`Peer`], by their input. They hold no rule of their own: each passes its input
//! and the facts to the parts in the right order, and carries out the decisions.
//!
//! This file has the queries, among them the conditions that span several parts.

mod applied;
mod faults;
mod leadership;
mod merges;
mod messages;
mod ready;
mod replication;
mod requests;
mod snapshots;
mod ticks;

use std::sync::Arc;

use kvproto_messages::pdpb::RegionHeartbeatRequest;
use kvproto_messages::{kvrpcpb, metapb};
use liveness::Liveness;
use raft::StateRole;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{LeaderProgress, Peer, PeerStatus, SharedLease, status};
use crate::{Rejection, SharedAppliedIndex, StoreMeta, rejections};

impl<L: RaftLog> Peer<L> {
    /// Returns the region metadata as of the applied index.
    pub fn region(&self) -> &metapb::Region {
        self.group.apply().region()
    }

    /// Returns this peer's id, store and role.
    pub fn me(&self) -> &metapb::Peer {
        self.group.me()
    }

    /// Returns a request context that matches the local region state, for the store's own requests.
    pub fn request_context(&self) -> kvrpcpb::Context {
        self.group.facts().request_context()
    }

    /// Checks the context of a request to the leader against the local region state.
    pub fn check(&self, ctx: &kvrpcpb::Context) -> Result<(), Rejection> {
        let state = self.group.facts().peer_state();

        state.check_context(ctx).map_err(rejections::of)
    }

    /// Returns whether the peer has the region's data. A peer created by a message waits for a
    /// snapshot.
    pub fn is_initialized(&self) -> bool {
        !self.region().get_peers().is_empty()
    }

    /// Returns whether this peer is the leader.
    pub fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.group.raft().term
    }

    /// Returns the Raft role, for diagnostics.
    pub fn role(&self) -> StateRole {
        self.group.raft().state
    }

    /// Returns the region's leader, if this peer knows it.
    pub fn leader(&self) -> Option<&metapb::Peer> {
        self.group.facts().leader()
    }

    /// Returns the index and term of the last applied entry.
    pub fn applied(&self) -> (u64, u64) {
        let applied = self.group.apply().applied();
        (applied.index, applied.term)
    }

    /// Returns the first and the last log index. The last is below the first if the log is empty.
    pub fn log_span(&self) -> (u64, u64) {
        let log = self.group.log();
        (log.truncated().index + 1, log.last().index)
    }

    /// Returns the lease, for readers on other threads.
    pub fn lease(&self) -> SharedLease {
        self.lease.shared()
    }

    /// Returns the applied index for readers on other threads. It is valid until the region
    /// metadata changes.
    pub fn shared_applied_index(&self) -> SharedAppliedIndex {
        self.group.shared_applied_index()
    }

    /// Returns whether a peer is down: this leader has received nothing from it for more than 4
    /// election timeouts.
    pub fn is_silent(&self, peer_id: u64) -> bool {
        self.membership.is_silent(&self.group.facts(), peer_id)
    }

    /// Returns the region heartbeat with the region, its leader, and its down and pending peers, or
    /// `None` if this peer is not the leader. The region's size is not set: only the engine knows
    /// it.
    pub fn region_heartbeat(&self) -> Option<RegionHeartbeatRequest> {
        status::region_heartbeat(&self.group.facts(), &self.membership)
    }

    /// Returns the progress of the replicas, or `None` unless this peer is a leader that serves.
    pub fn progress(&self) -> Option<LeaderProgress> {
        status::leader_progress(&self.group.facts(), &self.membership)
    }

    /// Returns the peer's Raft status.
    pub fn status(&self) -> PeerStatus {
        let facts = self.group.facts();
        let apply_state = self.group.apply().progress().clone();

        status::peer_status(
            &facts,
            &self.membership,
            self.group.hard_state(),
            apply_state,
        )
    }

    /// Returns whether another store's `leader` matches the local leader, term and region epoch.
    pub fn agrees_on(&self, leader: &kvrpcpb::LeaderInfo) -> bool {
        self.group.raft().leader_id == leader.get_peer_id()
            && self.term() == leader.get_term()
            && self.region().get_region_epoch() == leader.get_region_epoch()
    }

    pub(crate) fn join_store(&mut self, meta: &Arc<StoreMeta>) {
        self.group.join_store(meta);
    }

    pub(crate) fn enable_liveness(&mut self, liveness: &Arc<Liveness>) {
        self.group.enable_liveness(liveness);
    }

    /// Returns whether the peer ignores Raft messages and does not campaign.
    fn is_stopped(&self) -> bool {
        self.is_quarantined()
            || self.is_restoring()
            || self.role.is_fenced()
            || self.merge_source.is_frozen()
    }

    /// Returns whether the peer must not take a `Ready`. A restore replaces the log and the data,
    /// so it waits for all writes to either.
    fn is_paused(&self) -> bool {
        self.is_quarantined()
            || self.is_restoring()
            || self.is_apply_blocked()
            || (self.group.has_pending_snapshot() && self.pending_log_changes() > 0)
    }

    fn is_apply_blocked(&self) -> bool {
        !self.unapplied.is_empty() && self.unapplied.blocks_rounds(&self.group.facts())
    }

    /// Returns whether this peer cannot apply its log, and waits for a snapshot.
    fn has_given_up_log(&self) -> bool {
        self.merge_target.has_lost_source() || self.unapplied.lacks_sst()
    }

    /// Panics if the state of the peer between two rounds is inconsistent. Passes the bytes that
    /// the peer has charged to `charged`, with the id of the store that they were sent to.
    pub(crate) fn check_invariants(&self, now: Instant, charged: impl FnMut(u64, u64)) {
        let facts = self.group.facts();

        if !self.is_quarantined() && !self.has_given_up_log() {
            self.unapplied.check_invariants(&facts);
        }
        self.flow.charged(charged);
        self.lease.check_invariants(&facts, &self.proposals, now);

        if self.is_quarantined() {
            let is_idle = !facts.is_leader() && self.leader_reads.is_empty();
            assert!(is_idle, "region {} works in quarantine", facts.region_id());
        } else if !self.is_restoring() && !facts.has_pending_snapshot {
            self.group.check_invariants(self.is_writing_log());
            self.merge_source.check_invariants(&facts);
            self.merge_preparation.check_invariants(&self.proposals);
        }
    }
}
