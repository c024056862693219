//! The safety checks of a leader before it proposes a conf change.
//!
//! A conf change must not cost the region its working quorum, either by removing responsive voters
//! or by adding voters that first need a snapshot. A region that has already lost its quorum may be
//! changed: that can only help.

use kvproto_messages::metapb::PeerRole;
use kvproto_messages::raft_cmdpb::ChangePeerRequest;

use super::{Facts, Membership};
use crate::apply::changed;
use crate::members;

/// Fails with the reason why `changes` cannot be proposed now.
pub(super) fn check(
    facts: &Facts<'_>,
    membership: &Membership,
    changes: &[ChangePeerRequest],
) -> Result<(), String> {
    if facts.has_pending_conf_change {
        return Err("another conf change is pending".into());
    }

    let new_region = changed(facts.region, changes)?;
    if changes.len() > 1 && !members::is_joint(&new_region) {
        return Err("a joint conf change must change at least one voter".into());
    }

    // A demoting voter may stay: its vote counts until the joint state is left, which requires
    // another leader.
    let new_me = members::by_id(&new_region, facts.peer_id());
    if new_me.is_none_or(|me| me.get_role() == PeerRole::Learner) {
        return Err("cannot remove or demote the leader: transfer leadership first".into());
    }

    if membership.has_responsive_quorum(facts, facts.region)
        && !membership.has_responsive_quorum(facts, &new_region)
    {
        return Err("the new configuration would have no responsive quorum".into());
    }

    let can_catch_up_from_log = |voter| {
        let matched = facts.match_index(voter);
        matched.is_some_and(|matched| matched >= facts.truncated_index)
    };
    if !facts.is_singleton() && !members::is_quorum(&new_region, can_catch_up_from_log) {
        return Err("the new voters would need a snapshot first: add them as learners".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::ConfChangeType;

    use super::*;
    use crate::peer::facts::fixture::{Fixture, TRUNCATED_INDEX, peer};

    fn change(kind: ConfChangeType, peer_id: u64) -> [ChangePeerRequest; 1] {
        let mut change = ChangePeerRequest::default();
        change.set_change_type(kind);
        change.set_peer(peer(peer_id));
        [change]
    }

    #[test]
    fn responsive_voter_is_not_removed_beside_one_that_is_down() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut membership = Membership::default();
        membership.mark_down(&facts, 3);

        let remove = |id| check(&facts, &membership, &change(ConfChangeType::RemoveNode, id));
        assert!(remove(1).unwrap_err().contains("the leader"));
        assert!(remove(2).unwrap_err().contains("no responsive quorum"));
        assert_eq!(remove(3), Ok(()));
    }

    #[test]
    fn new_voter_is_rejected_if_the_quorum_would_wait_for_a_snapshot() {
        let mut fixture = Fixture::new();
        let membership = Membership::default();
        let addition = change(ConfChangeType::AddNode, 4);
        assert_eq!(check(&fixture.leader(), &membership, &addition), Ok(()));

        fixture.set_match_index(3, TRUNCATED_INDEX - 1);
        let error = check(&fixture.leader(), &membership, &addition).unwrap_err();
        assert!(error.contains("need a snapshot"), "{error}");
    }
}
