//! Detects replicas that make no progress, whatever the cause.
//!
//! 1. A follower that is slow to apply committed entries reports its applied index to the leader.
//!    The progress of any other follower is its match index.
//! 2. The leader counts the ticks in which a follower on a live store is behind and does not
//!    advance. Ticks in which the follower waits for its turn, or for a snapshot, do not count.
//! 3. After four election timeouts the follower is *stuck*. The leader reports it to PD as down,
//!    and notifies its store, which reports the replica too (`store/stalls`).
//! 4. On both reports PD replaces the replica, if the others are a live quorum.
//!
//! Unlike a quarantine, all of this ends as soon as the follower advances. It keeps its vote and
//! its data until a quorum has committed its removal.

use std::collections::BTreeMap;

use kvproto::metapb;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Notice, Peer};

/// A replica is stuck after this many election timeouts without progress.
const STUCK_TIMEOUTS: usize = 4;
/// Apply lags if a committed entry is still unapplied after this many ticks.
const APPLY_TICKS_MAX: usize = 2;
/// A reported apply lag expires after this many ticks. A follower repeats its report sooner.
const REPORT_TICKS: usize = APPLY_TICKS_MAX + 2;

#[derive(Default)]
pub(super) struct Stalls {
    /// A commit index that this peer has had, and the ticks for which it has stayed unapplied.
    unapplied: IndexAge,
    /// The applied index, and the ticks for which it has stayed below the commit index.
    applied: IndexAge,
    /// On a leader: the applied indexes that followers have reported recently, by peer id.
    apply_lags: BTreeMap<u64, IndexAge>,
    /// On a leader: the followers that are behind, by peer id.
    followers: BTreeMap<u64, Follower>,
}

#[derive(Clone, Copy, Default)]
struct IndexAge {
    index: u64,
    ticks: usize,
}

struct Follower {
    progress: IndexAge,
    /// A snapshot for the follower was rejected or delivered since the last tick. The tick counts
    /// even if the next snapshot has begun, or endless retries would look like one long transfer.
    has_ended_snapshot: bool,
}

impl IndexAge {
    fn new(index: u64) -> Self {
        IndexAge { index, ticks: 0 }
    }
}

impl Stalls {
    pub(super) fn forget_followers(&mut self) {
        self.apply_lags.clear();
        self.followers.clear();
    }

    pub(super) fn has_apply_lag(&self, peer_id: u64) -> bool {
        self.apply_lags.contains_key(&peer_id)
    }

    pub(super) fn snapshot_ended(&mut self, peer_id: u64) {
        if let Some(follower) = self.followers.get_mut(&peer_id) {
            follower.has_ended_snapshot = true;
        }
    }
}

impl<L: RaftLog> Peer<L> {
    fn stuck_ticks(&self) -> usize {
        STUCK_TIMEOUTS * self.context.config.election_ticks
    }

    /// Checks that this peer applies its committed entries.
    pub(super) fn tick_apply_progress(&mut self, now: Instant) {
        let applied = self.apply.applied().index;
        let committed = self.raft.raft.raft_log.committed;
        let stuck_ticks = self.stuck_ticks();
        let stalls = &mut self.membership.stalls;

        if applied < stalls.unapplied.index {
            stalls.unapplied.ticks += 1;
        } else {
            stalls.unapplied = IndexAge::new(committed);
        }
        let has_lag = stalls.unapplied.ticks >= APPLY_TICKS_MAX;

        if applied < committed && applied == stalls.applied.index {
            stalls.applied.ticks += 1;
        } else {
            stalls.applied = IndexAge::new(applied);
        }
        let is_stuck = stalls.applied.ticks >= stuck_ticks;

        if self.is_leader() {
            // Only a follower can be replaced.
            if is_stuck && !self.raft.raft.prs().is_singleton() {
                self.membership.stalls.applied.ticks = 0;
                self.step_down(now);
            }
        } else if has_lag && let Some(leader) = self.leader().cloned() {
            self.send_notice(&leader, Notice::ApplyLag(applied));
        }
    }

    pub(super) fn record_apply_lag(&mut self, peer_id: u64, applied: u64) {
        if self.is_leader() {
            let report = IndexAge::new(applied);
            self.membership.stalls.apply_lags.insert(peer_id, report);
        }
    }

    /// Checks that the followers of this leader advance.
    pub(super) fn tick_follower_progress(&mut self, now: Instant) {
        let stalls = &mut self.membership.stalls;
        stalls.apply_lags.retain(|_, report| {
            report.ticks += 1;
            report.ticks < REPORT_TICKS
        });

        let progress = self.raft.raft.prs();
        stalls
            .followers
            .retain(|peer_id, _| progress.get(*peer_id).is_some());

        // A leader with corrupt data cannot fill a new replica, and the stuck one may be the last
        // that has those keys intact.
        let can_replace = !self.has_corrupt_data(self.me.get_id(), now);

        for member in self.region().get_peers().to_vec() {
            if !can_replace {
                self.reset_stall(member.get_id());
            } else if member.get_id() != self.me.get_id() {
                self.tick_follower(&member);
            }
        }
    }

    fn tick_follower(&mut self, member: &metapb::Peer) {
        let peer_id = member.get_id();
        let Some(index) = self.progress_if_behind(peer_id) else {
            return self.reset_stall(peer_id);
        };

        let was_stuck = self.is_stuck(peer_id);
        let is_waiting = self.is_queued_for_entries(peer_id) || self.is_snapshot_pending(peer_id);
        match self.membership.stalls.followers.get_mut(&peer_id) {
            Some(follower) if follower.progress.index == index => {
                let has_ended_snapshot = std::mem::take(&mut follower.has_ended_snapshot);
                if has_ended_snapshot || !is_waiting {
                    follower.progress.ticks += 1;
                }
            }
            _ => {
                let follower = Follower {
                    progress: IndexAge::new(index),
                    has_ended_snapshot: false,
                };
                self.membership.stalls.followers.insert(peer_id, follower);
            }
        }

        let is_stuck = self.is_stuck(peer_id);
        self.membership.needs_report |= is_stuck != was_stuck;
        if is_stuck {
            self.send_notice(member, Notice::Stuck);
        }
    }

    /// Returns the index that a follower has reached, unless it is up to date or its store is down.
    fn progress_if_behind(&self, peer_id: u64) -> Option<u64> {
        if self.is_on_silent_store(peer_id) {
            return None;
        }
        if let Some(report) = self.membership.stalls.apply_lags.get(&peer_id) {
            return Some(report.index);
        }

        let matched = self.raft.raft.prs().get(peer_id)?.matched;
        let lacks_entries = matched < self.raft.raft.raft_log.last_index();
        (lacks_entries || self.has_missed_heartbeats(peer_id)).then_some(matched)
    }

    pub(super) fn has_missed_heartbeats(&self, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > self.context.config.election_ticks
    }

    /// Gives a follower the full time to advance again.
    pub(super) fn reset_stall(&mut self, peer_id: u64) {
        self.membership.needs_report |= self.is_stuck(peer_id);
        self.membership.stalls.followers.remove(&peer_id);
    }

    pub(super) fn is_stuck(&self, peer_id: u64) -> bool {
        let follower = self.membership.stalls.followers.get(&peer_id);
        follower.is_some_and(|follower| follower.progress.ticks >= self.stuck_ticks())
    }
}
