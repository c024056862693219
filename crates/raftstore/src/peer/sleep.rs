//! When a region needs no attention.
//!
//! Where stores tell each other that they live, a region in which nothing happens needs neither ticks nor messages to keep its
//! leader. So its peers fall asleep, each by itself, once all of them have the same. Whatever is asked of a peer or sent to it
//! wakes it.

use raft_log_engine::RaftLog;

use super::Peer;
use crate::members;

/// What changes when anything happens in a region, and for how many ticks it has not.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quiet {
    state: (u64, u64, u64),
    ticks: usize,
}

impl<L: RaftLog> Peer<L> {
    /// A tick has passed. Whether there need not be another one until somebody wants something of it.
    pub(crate) fn falls_asleep(&mut self) -> bool {
        let log = &self.raft.raft.raft_log;
        let state = (self.term(), log.last_index(), log.committed);
        if self.quiet.state != state {
            self.quiet = Quiet { state, ticks: 0 };
        }
        self.quiet.ticks += 1;
        // Two heartbeats have told everybody how much is committed.
        if self.quiet.ticks <= 2 * self.context.config.heartbeat_ticks {
            return false;
        }
        let has_all = log.committed == log.last_index() && log.committed == self.applied().0;
        if !has_all || self.corrupt || self.is_restoring() || self.is_held_up() {
            return false;
        }
        let may_sleep = if self.is_leader() {
            self.needs_nobody()
        } else {
            self.raft.raft.leader_id != raft::INVALID_ID && self.is_bound()
        };
        if may_sleep {
            // Room for what is under way: kilobytes, and nothing is.
            self.raft.raft.maybe_free_inflight_buffers();
            self.raft.raft.raft_log.unstable.entries.shrink_to_fit();
            self.proposals.shrink();
        }
        may_sleep
    }

    fn needs_nobody(&self) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let others = self.region().get_peers().iter();
        let mut others = others.filter(|it| it.get_id() != self.me.get_id());
        self.lease.rests()
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && !members::is_joint(self.region())
            && self.reads.is_empty()
            && others.all(|it| {
                let progress = raft.prs().get(it.get_id());
                progress.is_some_and(|it| it.matched == last) && self.is_backed_by(it.get_id())
            })
    }

    /// It has slept for long. What went wrong with the region alone would never be noticed otherwise.
    pub(crate) fn stir(&mut self) {
        self.be_heard();
        // After some times without a word of its leader a follower asks.
        self.leaderless += self.context.config.missing_leader_ticks / 2;
    }
}
