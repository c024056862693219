//! Hibernation of idle regions.
//!
//! With store liveness, an idle region needs neither ticks nor Raft heartbeats to keep its leader.
//! So each peer hibernates on its own once all peers on live stores have the same log. Any request
//! or message wakes it up.

use super::{Facts, Lease, Membership};
use crate::members;

#[derive(Default)]
pub(super) struct Hibernation {
    log_state: LogState,
    /// The ticks for which `log_state` has not changed.
    idle_ticks: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct LogState {
    term: u64,
    last_index: u64,
    commit_index: u64,
}

impl Hibernation {
    /// Counts a tick. Returns whether the whole log is applied, and has not changed for long.
    pub(super) fn tick(&mut self, facts: &Facts<'_>) -> bool {
        let log_state = LogState {
            term: facts.term,
            last_index: facts.last_index,
            commit_index: facts.commit_index,
        };
        if self.log_state != log_state {
            self.log_state = log_state;
            self.idle_ticks = 0;
        }
        self.idle_ticks += 1;

        // Two Raft heartbeats spread the commit index.
        self.idle_ticks > 2 * facts.config.heartbeat_ticks
            && facts.commit_index == facts.last_index
            && facts.commit_index == facts.applied.index
    }
}

/// Returns whether an idle leader stays leader without ticks, and no follower needs anything.
pub(super) fn can_leader_hibernate(
    facts: &Facts<'_>,
    lease: &Lease,
    membership: &Membership,
) -> bool {
    let is_caught_up = |peer_id| {
        facts.match_index(peer_id) == Some(facts.last_index)
            && lease.is_supported_by(peer_id)
            && !membership.has_apply_lag(peer_id)
    };

    // Such a peer is already reported as down, and its store's return wakes this leader up.
    let is_down =
        |peer_id| membership.is_silent(facts, peer_id) && facts.is_on_silent_store(peer_id);

    let mut followers = facts.other_members().map(|member| member.get_id());
    lease.uses_support()
        && facts.transferee.is_none()
        && !facts.has_pending_conf_change
        && !members::is_joint(facts.region)
        && followers.all(|peer_id| is_caught_up(peer_id) || is_down(peer_id))
        && membership.has_responsive_quorum(facts, facts.region)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, grant_support, liveness, peer, second};

    #[test]
    fn peer_is_idle_two_heartbeats_after_the_last_change_of_its_log() {
        let fixture = Fixture::new();
        let mut facts = fixture.follower();
        let mut hibernation = Hibernation::default();
        let mut ticks_until_idle = |facts: &Facts<'_>| (0..100).find(|_| hibernation.tick(facts));

        assert_eq!(ticks_until_idle(&facts), Some(4));

        facts.last_index += 1;
        facts.commit_index += 1;
        assert_eq!(ticks_until_idle(&facts), None, "an entry is unapplied");

        facts.applied.index += 1;
        facts.term += 1;
        assert_eq!(ticks_until_idle(&facts), Some(4));
    }

    #[test]
    fn leader_hibernates_only_if_every_live_follower_is_bound_and_caught_up() {
        let fixture = Fixture::new();
        let own_store = liveness(1);
        let facts = Facts {
            liveness: Some(&own_store),
            ..fixture.leader()
        };
        let mut membership = Membership::default();
        let mut lease = Lease::new(facts.config.lease());
        lease.begin_term(&facts);

        own_store.request_support_from(&[2, 3]);
        for follower in [2, 3] {
            assert!(!can_leader_hibernate(&facts, &lease, &membership));

            let support = grant_support(&liveness(follower), &own_store, second(0));
            lease.record_supporter(&facts, &peer(follower), support);
        }
        assert!(can_leader_hibernate(&facts, &lease, &membership));

        membership.record_apply_lag(&facts, 3, LAST_INDEX - 1);
        assert!(!can_leader_hibernate(&facts, &lease, &membership));
    }
}
