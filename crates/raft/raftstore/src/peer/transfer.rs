//! Leader transfer.
//!
//! A leader of this implementation sends `MsgTimeoutNow` without a prior handshake. A TiKV leader
//! first sends `MsgTransferLeader`, the transferee responds with its applied index, and the leader
//! decides on that. If the TiKV leader holds in-memory pessimistic locks, it proposes them,
//! followed by a `TransferLeader` command, and transfers leadership when the transferee reports
//! that it has applied the command.

use kvproto_messages::eraftpb::{Message, MessageType};

use super::{Facts, Lease, Membership, Proposals};
use crate::command::Rejection;
use crate::{members, rejections};

/// The context that marks the response to a `TransferLeader` command in the log.
const COMMAND_APPLIED: &[u8] = &[1];

/// Checks that this peer can transfer its leadership to `peer_id` now.
pub(super) fn check(
    facts: &Facts<'_>,
    membership: &Membership,
    peer_id: u64,
) -> Result<(), Rejection> {
    facts.peer_state().check_leader().map_err(rejections::of)?;

    if !facts.member(peer_id).is_some_and(members::stays_voter) {
        let reason = format!("peer {peer_id} is not a voter and cannot become leader");
        return Err(facts.invalid(reason));
    }
    if facts.has_pending_conf_change {
        return Err(facts.invalid("a conf change is pending"));
    }

    // Writes are blocked during a transfer, and the transferee may have failed permanently.
    if !membership.has_responded_recently(facts, peer_id) {
        let reason = format!("peer {peer_id} has not responded recently and may be down");
        return Err(facts.invalid(reason));
    }

    // A new leader serves nothing until it has applied its backlog.
    if membership.has_apply_lag(peer_id) {
        let reason = format!("peer {peer_id} has a backlog of unapplied entries");
        return Err(facts.invalid(reason));
    }
    Ok(())
}

/// When a leader should campaign for a new term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewal {
    AtOnce,
    /// The leader may have in-memory locks, and can still write them.
    AfterLocks,
    /// Like `AfterLocks`, but only if reads have waited for a quorum. The stores are overloaded, so
    /// an idle region must not add an election.
    IfReadsWait,
}

/// Returns whether a leader should campaign for a new term, and can expect to win it.
///
/// It should if it can have no lease in this term: a transfer has failed, or too many voters have
/// turned out to lack store liveness or to be too slow for it. Every read would need read index,
/// and change feeds would stand still. Likewise after an undetermined write is applied, because
/// writes that are based on this term are rejected.
pub(super) fn due_renewal(
    facts: &Facts<'_>,
    lease: &Lease,
    proposals: &Proposals,
    membership: &Membership,
) -> Option<Renewal> {
    let has_transfer_failed = lease.has_ended() && facts.transferee.is_none();
    let is_undetermined_applied = proposals
        .undetermined_in(facts.term)
        .is_some_and(|index| index <= facts.applied.index);

    let renewal = if has_transfer_failed || is_undetermined_applied {
        Renewal::AtOnce
    } else if lease.lacks_supporting_stores(facts) {
        Renewal::AfterLocks
    } else if lease.has_slow_supporters(facts) {
        Renewal::IfReadsWait
    } else {
        return None;
    };

    let can_win = facts.has_own_entry_applied()
        && !facts.has_pending_conf_change
        && membership.has_responsive_quorum(facts, facts.region);
    can_win.then_some(renewal)
}

/// Returns the response to a TiKV leader's `MsgTransferLeader`, unless that is stale.
pub(super) fn response_to_request(facts: &Facts<'_>, request: &Message) -> Option<Message> {
    let is_from_leader = request.from == facts.leader_id && !facts.is_leader();
    let is_current = is_from_leader && request.log_term == facts.term;

    (is_current && facts.is_initialized()).then(|| response(facts, &[]))
}

/// Returns the response to an applied `TransferLeader` command of `term`, unless that is stale.
pub(super) fn response_to_command(facts: &Facts<'_>, term: u64) -> Option<Message> {
    let is_current = term == facts.term && !facts.is_leader() && facts.knows_leader();

    is_current.then(|| response(facts, COMMAND_APPLIED))
}

fn response(facts: &Facts<'_>, context: &'static [u8]) -> Message {
    let mut response = Message::default();
    response.set_msg_type(MessageType::MsgTransferLeader);
    response.from = facts.peer_id();
    response.to = facts.leader_id;
    response.index = facts.applied.index;
    response.context = context.into();

    // raft-rs owns the `term` field, and it is not set in this message type.
    response.log_term = facts.term;
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, liveness, second};

    #[test]
    fn transferee_must_be_a_responsive_voter_without_a_backlog() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut membership = Membership::default();
        let accepted = |membership: &Membership| {
            [2, 3, 4].map(|peer_id| check(&facts, membership, peer_id).is_ok())
        };
        assert_eq!(accepted(&membership), [true, true, false]);

        membership.mark_down(&facts, 2);
        assert_eq!(accepted(&membership), [false, true, false]);

        membership.record_apply_lag(&facts, 3, LAST_INDEX - 1);
        assert_eq!(accepted(&membership), [false; 3]);
    }

    #[test]
    fn leader_renews_its_term_when_a_quorum_turns_out_to_lack_liveness() {
        let fixture = Fixture::new();
        let own_store = liveness(1);
        let facts = Facts {
            liveness: Some(&own_store),
            ..fixture.leader()
        };
        let needs_term = |lease: &Lease| {
            due_renewal(&facts, lease, &Proposals::default(), &Membership::default()).is_some()
        };

        let mut lease = Lease::new(facts.config.lease());
        lease.begin_term(&facts);
        own_store.request_support_from(&[2, 3]);

        own_store.mark_lacks_liveness(2);
        assert!(!needs_term(&lease));
        own_store.mark_lacks_liveness(3);
        assert!(needs_term(&lease));

        lease.begin_term(&facts);
        assert!(!needs_term(&lease));
    }

    #[test]
    fn leader_has_a_time_based_lease_only_while_a_quorum_is_slow() {
        let fixture = Fixture::new();
        let own_store = liveness(1);
        let facts = Facts {
            liveness: Some(&own_store),
            ..fixture.leader()
        };
        let renewal = |lease: &Lease| {
            due_renewal(&facts, lease, &Proposals::default(), &Membership::default())
        };
        let report = |store_id: u64, has_recurring_pauses: bool| {
            let mut heartbeat = liveness(store_id).next_heartbeat(1);
            heartbeat.slowness.has_recurring_pauses = has_recurring_pauses;
            own_store.handle_heartbeat(&heartbeat, second(0));
        };

        let mut lease = Lease::new(facts.config.lease());
        lease.begin_term(&facts);

        report(2, true);
        assert_eq!(renewal(&lease), None);
        report(3, true);
        assert_eq!(renewal(&lease), Some(Renewal::IfReadsWait));

        lease.begin_term(&facts);
        lease.try_switch_to_support(&facts);
        assert!(!lease.uses_support());
        assert_eq!(renewal(&lease), None);

        report(3, false);
        lease.try_switch_to_support(&facts);
        assert!(lease.uses_support());
    }

    #[test]
    fn leader_renews_its_term_only_after_the_transfer_has_failed() {
        let fixture = Fixture::new();
        let mut lease = Lease::new(fixture.leader().config.lease());
        let needs_term = |facts: &Facts<'_>, lease: &Lease| {
            due_renewal(facts, lease, &Proposals::default(), &Membership::default()).is_some()
        };

        lease.begin_term(&fixture.leader());
        assert!(!needs_term(&fixture.leader(), &lease));

        lease.end();
        let transferring = Facts {
            transferee: Some(2),
            ..fixture.leader()
        };
        assert!(!needs_term(&transferring, &lease));
        assert!(needs_term(&fixture.leader(), &lease));
    }
}
