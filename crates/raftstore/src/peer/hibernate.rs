//! Hibernation of idle regions.
//!
//! With store liveness, an idle region needs neither ticks nor Raft heartbeats to keep its leader.
//! So each peer hibernates on its own once all peers on live stores have the same log. Any request
//! or message wakes it up.

use raft_log_engine::RaftLog;

use super::{Flow, Peer};
use crate::members;

/// The term, last index and commit index, and for how many ticks they have not changed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IdleState {
    state: (u64, u64, u64),
    ticks: usize,
}

impl<L: RaftLog> Peer<L> {
    /// Counts a tick and returns whether the peer can hibernate until the next request or message.
    pub(crate) fn tick_hibernation(&mut self) -> bool {
        let log = &self.raft.raft.raft_log;
        let state = (self.term(), log.last_index(), log.committed);
        if self.idle.state != state {
            self.idle = IdleState { state, ticks: 0 };
        }
        self.idle.ticks += 1;
        // Wait for two Raft heartbeats to spread the commit index.
        if self.idle.ticks <= 2 * self.context.config.heartbeat_ticks {
            return false;
        }
        let has_all = log.committed == log.last_index() && log.committed == self.applied().0;
        let is_busy = self.is_in_merge() || !self.reads.on_follower.is_empty();
        if !has_all || is_busy || self.is_paused() || self.is_writing_log() {
            return false;
        }
        let may_hibernate = if self.is_leader() {
            self.leader_can_hibernate()
        } else {
            self.raft.raft.leader_id != raft::INVALID_ID && self.is_bound()
        };
        if may_hibernate {
            // Free the buffers for in-flight work: they take kilobytes and are empty.
            self.raft.raft.maybe_free_inflight_buffers();
            self.raft.raft.raft_log.unstable.entries.shrink_to_fit();
            self.raft.mut_store().shrink();
            self.proposals.shrink();
            self.log_writes.shrink();
            self.flow = Flow::default();
        }
        may_hibernate
    }

    fn leader_can_hibernate(&self) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let others = self.region().get_peers().iter();
        let mut others = others.filter(|it| it.get_id() != self.me.get_id());
        let is_caught_up = |peer_id| {
            let progress = raft.prs().get(peer_id);
            progress.is_some_and(|it| it.matched == last)
                && self.is_supported_by(peer_id)
                && !self.membership.stalls.has_apply_lag(peer_id)
        };
        // The peer is already reported as down, and its store's return wakes this leader up.
        let is_down = |peer_id| self.is_silent(peer_id) && self.is_on_silent_store(peer_id);
        self.lease.uses_support()
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && !members::is_joint(self.region())
            && self.reads.is_empty()
            && !self.is_checking_consistency()
            && others.all(|it| is_caught_up(it.get_id()) || is_down(it.get_id()))
            && members::voters(self.region())
                .iter()
                .all(|set| self.has_responsive_quorum(set))
    }

    /// Checks on a peer that has hibernated for long. Otherwise a fault that affects only this
    /// region would go unnoticed.
    pub(crate) fn check_hibernated(&mut self, ticks: usize) {
        let silence = self.membership.silence.keys().copied();
        for peer_id in silence.filter(|id| self.is_silent(*id)).collect::<Vec<_>>() {
            *self.membership.silence.entry(peer_id).or_default() += ticks;
        }
        self.broadcast_heartbeat();
        // After a few such checks without a message from the leader, a follower probes it.
        self.role.leaderless += self.context.config.missing_leader_ticks / 2;
    }
}
