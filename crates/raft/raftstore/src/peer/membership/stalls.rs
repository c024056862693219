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

use super::QuorumPace;
use crate::Config;
use crate::peer::Facts;

/// A replica is stuck after this many election timeouts without progress.
const STUCK_TIMEOUTS: usize = 4;
/// A leader whose quorum is slow too waits this many times as long for its own apply. It does not
/// wait for ever, because its disk may hang.
const SLOW_QUORUM_FACTOR: usize = 4;
/// Apply lags if a committed entry is still unapplied after this many ticks.
const APPLY_TICKS_MAX: usize = 2;
/// A reported apply lag expires after this many ticks. A follower repeats its report sooner.
const REPORT_TICKS: usize = APPLY_TICKS_MAX + 2;

pub(super) fn stuck_ticks(config: &Config) -> usize {
    STUCK_TIMEOUTS * config.election_ticks
}

#[derive(Clone, Copy, Default)]
struct IndexAge {
    index: u64,
    ticks: usize,
}

impl IndexAge {
    fn new(index: u64) -> Self {
        IndexAge { index, ticks: 0 }
    }
}

/// What a peer must do about its own apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::peer) enum ApplyProgress {
    Normal,
    /// A follower reports its applied index to the leader.
    Lags,
    /// A leader steps down, because only a follower can be replaced.
    LeaderIsStuck,
}

/// Checks that this peer applies its committed entries.
#[derive(Default)]
pub(in crate::peer) struct ApplyWatch {
    /// A commit index that this peer has had, and the ticks for which it has stayed unapplied.
    unapplied: IndexAge,
    /// The applied index, and the ticks for which it has stayed below the commit index.
    applied: IndexAge,
}

impl ApplyWatch {
    pub(in crate::peer) fn tick(&mut self, facts: &Facts<'_>, pace: QuorumPace) -> ApplyProgress {
        let applied = facts.applied.index;

        if applied < self.unapplied.index {
            self.unapplied.ticks += 1;
        } else {
            self.unapplied = IndexAge::new(facts.commit_index);
        }

        if applied < facts.commit_index && applied == self.applied.index {
            self.applied.ticks += 1;
        } else {
            self.applied = IndexAge::new(applied);
        }

        let ticks_max = match pace {
            QuorumPace::Normal => stuck_ticks(facts.config),
            QuorumPace::Slow => SLOW_QUORUM_FACTOR * stuck_ticks(facts.config),
        };

        let is_stuck = self.applied.ticks >= ticks_max;
        if facts.is_leader() && is_stuck && !facts.is_singleton() {
            self.applied.ticks = 0;
            ApplyProgress::LeaderIsStuck
        } else if !facts.is_leader() && self.unapplied.ticks >= APPLY_TICKS_MAX {
            ApplyProgress::Lags
        } else {
            ApplyProgress::Normal
        }
    }
}

/// A leader's record of the followers that are behind.
#[derive(Default)]
pub(super) struct Stalls {
    /// The applied indexes that followers have reported recently, by peer id.
    apply_lags: BTreeMap<u64, IndexAge>,
    /// By peer id.
    followers: BTreeMap<u64, Follower>,
}

struct Follower {
    progress: IndexAge,
    /// A snapshot for the follower was rejected or delivered since the last tick. The tick counts
    /// even if the next snapshot has begun, or endless retries would look like one long transfer.
    has_ended_snapshot: bool,
}

impl Stalls {
    pub(super) fn record_apply_lag(&mut self, peer_id: u64, applied: u64) {
        self.apply_lags.insert(peer_id, IndexAge::new(applied));
    }

    pub(super) fn reported_apply_index(&self, peer_id: u64) -> Option<u64> {
        self.apply_lags.get(&peer_id).map(|report| report.index)
    }

    pub(super) fn is_stuck(&self, config: &Config, peer_id: u64) -> bool {
        let follower = self.followers.get(&peer_id);

        follower.is_some_and(|follower| follower.progress.ticks >= stuck_ticks(config))
    }

    pub(super) fn snapshot_ended(&mut self, peer_id: u64) {
        if let Some(follower) = self.followers.get_mut(&peer_id) {
            follower.has_ended_snapshot = true;
        }
    }

    pub(super) fn reset(&mut self, peer_id: u64) {
        self.followers.remove(&peer_id);
    }

    /// Ages the reports by one tick, and forgets the old ones and the removed followers.
    pub(super) fn expire(&mut self, facts: &Facts<'_>) {
        self.apply_lags.retain(|_, report| {
            report.ticks += 1;
            report.ticks < REPORT_TICKS
        });

        self.followers
            .retain(|peer_id, _| facts.progress.get(*peer_id).is_some());
    }

    /// Counts a tick of a follower that is behind, at `index`.
    pub(super) fn tick_follower(
        &mut self,
        peer_id: u64,
        index: u64,
        is_waiting: impl Fn(u64) -> bool,
    ) {
        match self.followers.get_mut(&peer_id) {
            Some(follower) if follower.progress.index == index => {
                let has_ended_snapshot = std::mem::take(&mut follower.has_ended_snapshot);
                if has_ended_snapshot || !is_waiting(peer_id) {
                    follower.progress.ticks += 1;
                }
            }
            _ => {
                let follower = Follower {
                    progress: IndexAge::new(index),
                    has_ended_snapshot: false,
                };
                self.followers.insert(peer_id, follower);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, position};

    #[test]
    fn follower_reports_a_lag_and_a_leader_steps_down_much_later() {
        let fixture = Fixture::new();
        let ticks_until = |facts: Facts<'_>, progress| {
            let facts = Facts {
                applied: position(LAST_INDEX - 1),
                ..facts
            };
            let mut watch = ApplyWatch::default();
            (0..1000).find(|_| watch.tick(&facts, QuorumPace::Normal) == progress)
        };

        let lag = ticks_until(fixture.follower(), ApplyProgress::Lags);
        assert_eq!(lag, Some(APPLY_TICKS_MAX));

        let stuck = ticks_until(fixture.leader(), ApplyProgress::LeaderIsStuck);
        assert_eq!(stuck, Some(stuck_ticks(fixture.leader().config)));
        assert_eq!(ticks_until(fixture.leader(), ApplyProgress::Lags), None);
    }

    #[test]
    fn leader_with_a_slow_quorum_waits_longer_for_its_apply() {
        let fixture = Fixture::new();
        let facts = Facts {
            applied: position(LAST_INDEX - 1),
            ..fixture.leader()
        };
        let mut watch = ApplyWatch::default();

        let stuck = (0..1000)
            .find(|_| watch.tick(&facts, QuorumPace::Slow) == ApplyProgress::LeaderIsStuck);
        assert_eq!(stuck, Some(SLOW_QUORUM_FACTOR * stuck_ticks(facts.config)));
    }
}
