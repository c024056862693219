//! Decides when a replica that overlaps a corrupt SST is quarantined.
//!
//! Its log and its votes are intact, and so is most of its data. It is therefore worth keeping for
//! as long as the region cannot do without it:
//!
//! 1. The peer reports the corruption to the other peers at every tick, and keeps serving.
//! 2. The leader grants the quarantine if the other voters form a quorum that has responded since
//!    the first report, and one of them has reported no corruption. It grants one quarantine at a
//!    time, possibly its own.
//! 3. A leader with corrupt data that has to stay transfers its leadership to an intact voter,
//!    which can serve all reads and generate snapshots.
//!
//! This quarantine is not persisted. After a restart the peer serves until it is granted again.

use std::collections::{BTreeMap, BTreeSet};

use runtime::Instant;

use super::{Facts, Membership};

/// What a peer knows about corrupt SSTs under the replicas of its region. Without a report it takes
/// no memory.
#[derive(Default)]
pub(super) struct CorruptData(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// By peer id. This peer's own reports are included.
    reports: BTreeMap<u64, Reports>,
    /// The last quarantine that this peer has granted as leader.
    grant: Option<Grant>,
}

/// An unbroken series of reports from one peer.
struct Reports {
    expires_at: Instant,
    /// On a leader: the peers that have sent it a Raft message since the first report.
    responders: BTreeSet<u64>,
}

#[derive(Clone, Copy)]
struct Grant {
    peer_id: u64,
    /// Until then the peer may still look live to the leader, so no other peer gets a grant.
    exclusive_until: Instant,
}

/// What a peer does about a report of corrupt data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Wait,
    /// The leader has corrupt data but has to stay, and this voter is intact.
    TransferLeader(u64),
    /// The leader must first see that the other voters are alive.
    BroadcastHeartbeat,
    GrantQuarantine,
}

impl CorruptData {
    pub(super) fn is_reported_by(&self, peer_id: u64, now: Instant) -> bool {
        let state = self.0.as_ref();

        state.is_some_and(|state| state.is_reported_by(peer_id, now))
    }

    /// Returns whether a quarantine grant comes from the leader, for a current report.
    pub(super) fn accepts_grant(&self, facts: &Facts<'_>, sender_id: u64, now: Instant) -> bool {
        sender_id == facts.leader_id && self.is_reported_by(facts.peer_id(), now)
    }

    /// Records that a peer has outlived the corruption reports that this leader has so far.
    pub(super) fn record_responder(&mut self, peer_id: u64) {
        if let Some(state) = &mut self.0 {
            for series in state.reports.values_mut() {
                series.responders.insert(peer_id);
            }
        }
    }

    /// Takes the report of a member, which may be this peer.
    pub(super) fn receive_report(
        &mut self,
        facts: &Facts<'_>,
        membership: &Membership,
        peer_id: u64,
        now: Instant,
    ) -> Response {
        if facts.member(peer_id).is_none() {
            return Response::Wait;
        }

        let config = facts.config;
        let after_election_timeout = now + config.tick_interval * config.election_ticks as u32;
        let state = self.0.get_or_insert_default();
        state.reports.retain(|_, series| now < series.expires_at);

        let series = state.reports.entry(peer_id).or_insert_with(|| Reports {
            expires_at: now,
            responders: BTreeSet::from([facts.peer_id()]),
        });
        series.expires_at = after_election_timeout;

        if !facts.has_own_entry_applied() {
            return Response::Wait;
        }

        let response = state.decide(facts, membership, peer_id, now);
        if response == Response::GrantQuarantine {
            state.grant = Some(Grant {
                peer_id,
                exclusive_until: after_election_timeout,
            });
        }
        response
    }
}

impl State {
    fn is_reported_by(&self, peer_id: u64, now: Instant) -> bool {
        let series = self.reports.get(&peer_id);

        series.is_some_and(|series| now < series.expires_at)
    }

    fn decide(
        &self,
        facts: &Facts<'_>,
        membership: &Membership,
        peer_id: u64,
        now: Instant,
    ) -> Response {
        let is_live = |voter| membership.is_replicating(facts, voter);
        let stays_live = |voter| voter != peer_id && is_live(voter);

        let mut voters = facts.voter_sets().into_iter().flatten();
        let intact_voter =
            voters.find(|voter| is_live(*voter) && !self.is_reported_by(*voter, now));
        let Some(intact_voter) = intact_voter else {
            return Response::Wait;
        };

        let is_another_leaving = self
            .grant
            .is_some_and(|grant| grant.peer_id != peer_id && now < grant.exclusive_until);
        let is_region_changing = facts.has_pending_conf_change || facts.is_merging();
        if is_another_leaving || is_region_changing || !facts.is_quorum(stays_live) {
            return match peer_id == facts.peer_id() {
                true => Response::TransferLeader(intact_voter),
                false => Response::Wait,
            };
        }

        // A store that failed just before the first report still looks live for a moment.
        let responders = &self.reports[&peer_id].responders;
        match facts.is_quorum(|voter| stays_live(voter) && responders.contains(&voter)) {
            true => Response::GrantQuarantine,
            false => Response::BroadcastHeartbeat,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, second};

    #[test]
    fn one_quarantine_at_a_time_is_granted_after_the_other_voters_have_responded() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let membership = Membership::default();
        let mut corrupt_data = CorruptData::default();

        let response = corrupt_data.receive_report(&facts, &membership, 3, second(0));
        assert_eq!(response, Response::BroadcastHeartbeat);

        corrupt_data.record_responder(2);
        let response = corrupt_data.receive_report(&facts, &membership, 3, second(1));
        assert_eq!(response, Response::GrantQuarantine);

        let response = corrupt_data.receive_report(&facts, &membership, 2, second(2));
        assert_eq!(response, Response::Wait);
    }

    #[test]
    fn leader_that_the_quorum_needs_transfers_its_leadership_to_an_intact_voter() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut membership = Membership::default();
        membership.mark_down(&facts, 2);

        let response = CorruptData::default().receive_report(&facts, &membership, 1, second(0));
        assert_eq!(response, Response::TransferLeader(3));
    }
}
