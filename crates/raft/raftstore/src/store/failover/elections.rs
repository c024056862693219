//! The elections that store liveness starts, and when the local peer campaigns in each.
//!
//! When a store loses its support, all regions that it led need a new leader, and all their
//! followers notice at the same time. If they all campaigned, they would split the vote. So they
//! campaign one after another, in an order that each can compute and that differs between regions.
//! The stores that the placement rules prefer as leaders come first. They start only when a quorum
//! has withdrawn its support, because no candidate could win earlier.
//!
//! A store that was itself paused lately cannot tell a failed leader from a slow one, and would be
//! no better. Its peers campaign only after the region has been quiet for the store's patience
//! ([`Liveness::patience`]). They vote as always, so a healthy peer is not held up. A leader whose
//! store refuses connections is not merely slow, and is replaced without that wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvproto_messages::metapb::{self, Region};
use liveness::{Liveness, SupportChanges};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::backoff::{Backoff, RoundTime};
use super::{Incarnation, Partition, TURN};
use crate::members;
use crate::peer::{Peer, mix};
use crate::store::{PeerTable, Shard};

/// When to recheck a region whose quorum has not withdrawn support from the leader yet. A support
/// change triggers an earlier check.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a region needs an election.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum Cause {
    /// It has had no leader since its peer was loaded.
    NoLeader,
    /// Its leader, on the store with this id, has stepped down.
    SteppedDown(u64),
    /// Its leader's store has lost the support of this one.
    StoreFailed(Incarnation),
}

impl Cause {
    fn former_leader_store(self) -> Option<u64> {
        match self {
            Cause::NoLeader => None,
            Cause::SteppedDown(store_id) | Cause::StoreFailed((store_id, _)) => Some(store_id),
        }
    }
}

/// A region that has no leader, as far as this store knows.
#[derive(Debug)]
struct Election {
    cause: Cause,
    /// The earliest time at which the local peer campaigns.
    turn: Instant,
    /// For a peer behind a preferred one: its turn, counted from the withdrawal of a quorum. Stores
    /// notice a failure at different times, and none can win before that withdrawal.
    wait_after_quorum: Option<Duration>,
    /// Until then the election timeout does not make the local peer campaign out of turn. Its timer
    /// was expired when it lost its leader, so the next tick could.
    defers_until: Instant,
    next_check: Instant,
    backoff: Backoff,
    /// The number of peers whose turn comes before that of the local one.
    peers_before: u32,
    /// The local peer's term at the last check.
    term: u64,
    /// The last sign that the region has a leader or is electing one: the loss of the leader, a new
    /// term or a local campaign. `None` if there has been none since the peer was loaded.
    quiet_since: Option<Instant>,
}

impl Election {
    /// Returns until when the local peer waits because its store was paused, if it still does.
    fn patience_end(&self, liveness: &Liveness, now: Instant) -> Option<Instant> {
        let quiet_since = self.quiet_since?;

        let patience = match self.cause.former_leader_store() {
            Some(store_id) => liveness.patience_with(store_id, now),
            None => liveness.patience(now),
        };
        if patience.is_zero() {
            return None;
        }

        // The usual turns are shorter than a pause, and would not keep the candidates apart.
        let turn = patience / 2;
        let end = quiet_since + patience + turn * self.peers_before;
        (now < end).then_some(end)
    }
}

pub(super) struct Elections {
    shard: Shard,
    by_region: BTreeMap<u64, Election>,
    /// The time of the next check of each election, with its region.
    checks: BTreeSet<(Instant, u64)>,
    round_time: RoundTime,
}

impl Elections {
    pub(super) fn new(shard: &Shard) -> Self {
        Elections {
            shard: shard.clone(),
            by_region: BTreeMap::new(),
            checks: BTreeSet::new(),
            round_time: RoundTime::default(),
        }
    }

    /// Schedules the turn of `peer` in an election that begins at `from`.
    pub(super) fn schedule(
        &mut self,
        peer: &Peer<impl RaftLog>,
        cause: Cause,
        liveness: &Liveness,
        from: Instant,
    ) {
        let region = peer.region();
        let preference = self.shard.meta().leader_preference(region);
        let rank = rank(region, &preference, self.shard.store_id(), cause);
        let wait = (TURN + network_time(region, liveness)) * rank.peers_before;

        let quiet_since = match cause {
            Cause::NoLeader => None,
            Cause::SteppedDown(_) | Cause::StoreFailed(_) => Some(from),
        };

        let mut election = Election {
            cause,
            turn: from,
            wait_after_quorum: None,
            defers_until: from,
            next_check: from,
            backoff: Backoff::new(peer.term()),
            peers_before: rank.peers_before,
            term: peer.term(),
            quiet_since,
        };
        if rank.is_behind_preferred {
            election.wait_after_quorum = Some(wait);
            election.defers_until = from + RECHECK_INTERVAL + wait;
        } else {
            election.turn = from + wait;
            election.next_check = election.turn;
        }

        self.insert(region.get_id(), election);
    }

    fn insert(&mut self, region_id: u64, election: Election) {
        let next_check = election.next_check;

        if let Some(earlier) = self.by_region.insert(region_id, election) {
            self.checks.remove(&(earlier.next_check, region_id));
        }
        self.checks.insert((next_check, region_id));
    }

    /// Moves the checks forward that may have waited for these changes.
    pub(super) fn reschedule(&mut self, changes: &SupportChanges, now: Instant) {
        let has_changed = !changes.changed.is_empty() || !changes.given_up.is_empty();
        self.checks.clear();

        for (region_id, election) in &mut self.by_region {
            if !election.backoff.has_campaigned() {
                election.next_check = election.turn;
            } else if has_changed {
                // The reason for the failed campaigns may be gone.
                election.backoff.shorten();

                let soon = now + jitter(self.shard.store_id(), *region_id, now, TURN);
                election.next_check = election.next_check.min(soon);
            }

            self.checks.insert((election.next_check, *region_id));
        }
    }

    /// Returns whether the region had no leader at the last check.
    pub(super) fn is_pending(&self, region_id: u64) -> bool {
        self.by_region.contains_key(&region_id)
    }

    pub(super) fn defers(&self, region_id: u64, liveness: &Liveness, now: Instant) -> bool {
        let Some(election) = self.by_region.get(&region_id) else {
            return false;
        };

        now < election.defers_until || election.patience_end(liveness, now).is_some()
    }

    pub(super) fn record_round_time(&mut self, time: Duration, now: Instant) {
        self.round_time.record(time, now);
    }

    pub(super) fn round_time(&self, now: Instant) -> Duration {
        self.round_time.get(now)
    }

    pub(super) fn next_check(&self) -> Option<Instant> {
        self.checks.first().map(|(time, _)| *time)
    }

    /// Checks the election that is most overdue. Returns `false` if none is due.
    pub(super) fn check_next(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        partition: &Partition,
        liveness: &Liveness,
        now: Instant,
    ) -> bool {
        if self.next_check().is_none_or(|time| now < time) {
            return false;
        }

        let (_, region_id) = self.checks.pop_first().expect("a check is due");
        let mut election = self
            .by_region
            .remove(&region_id)
            .expect("a check has its election");

        if let Some(next) = self.check(region_id, &mut election, peers, partition, liveness, now) {
            assert!(next > now, "an election is checked again at once");
            election.next_check = next;
            self.insert(region_id, election);
        }
        true
    }

    /// Makes a peer campaign if it can win. Returns the time of the next check, or `None` if the
    /// election is over.
    fn check(
        &self,
        region_id: u64,
        election: &mut Election,
        peers: &mut PeerTable<impl RaftLog>,
        partition: &Partition,
        liveness: &Liveness,
        now: Instant,
    ) -> Option<Instant> {
        let peer = peers.get_mut(region_id)?;
        let jitter = |max| jitter(self.shard.store_id(), region_id, now, max);

        // A leader serves once it has applied an entry of its term. That entry or its response may
        // be lost, which would go unnoticed until the next Raft heartbeat.
        let (_, applied_term) = peer.applied();
        if peer.is_leader() && applied_term != peer.term() {
            peer.broadcast_heartbeat();
            peers.schedule(region_id);
            return Some(now + TURN + jitter(TURN));
        }

        if peer.has_leader() || peer.is_quarantined() {
            return None;
        }

        if peer.term() > election.term {
            election.term = peer.term();
            election.quiet_since = Some(now);
        }
        if let Some(end) = election.patience_end(liveness, now) {
            // The patience ends early if the pauses do.
            return Some(end.min(now + RECHECK_INTERVAL));
        }

        let network = network_time(peer.region(), liveness);
        let delays = (self.round_time.get(now), network);
        if let Some(end) = election.backoff.pause(peer.term(), delays, now) {
            return Some(end + jitter(TURN + network / 3));
        }

        if !has_quorum_withdrawn(peer.region(), election.cause, liveness) {
            return Some(now + RECHECK_INTERVAL);
        }
        if let Some(wait) = election.wait_after_quorum.take() {
            election.turn = now + wait;
            return Some(election.turn);
        }

        if peer.can_lead() {
            peers.wake(region_id)?.campaign();
            election.quiet_since = Some(now);
        }

        let peer = peers.get(region_id)?;
        if partition.leaves_no_quorum(peer.region()) {
            // The campaign most likely reached no other store. A support change triggers another
            // one at once.
            election.backoff = Backoff::new(peer.term());
            return Some(now + RECHECK_INTERVAL);
        }

        let interval = election.backoff.campaigned();
        Some(now + network + interval + jitter(interval))
    }

    pub(super) fn check_invariants(&self) {
        let checks: BTreeSet<_> = self
            .by_region
            .iter()
            .map(|(region_id, election)| (election.next_check, *region_id))
            .collect();

        assert_eq!(checks, self.checks);
    }
}

/// Returns whether a majority of each set of voters is no longer bound to the former leader.
fn has_quorum_withdrawn(region: &Region, cause: Cause, liveness: &Liveness) -> bool {
    let has_withdrawn = |peer_id: &&u64| match cause {
        Cause::NoLeader | Cause::SteppedDown(_) => true,
        Cause::StoreFailed(incarnation) => {
            members::by_id(region, **peer_id).is_some_and(|member| {
                liveness.has_withdrawn_support(member.get_store_id(), incarnation)
            })
        }
    };

    members::voters(region)
        .iter()
        .all(|voters| voters.iter().filter(has_withdrawn).count() * 2 > voters.len())
}

/// Returns how long the messages of an election are in transit: a round trip each for the pre-vote,
/// the vote and the first append, to the farthest live store of the region.
fn network_time(region: &Region, liveness: &Liveness) -> Duration {
    let longest_round_trip = region
        .get_peers()
        .iter()
        .map(metapb::Peer::get_store_id)
        .filter(|store_id| !liveness.is_silent(*store_id))
        .map(|store_id| liveness.round_trip(store_id))
        .max();

    longest_round_trip.unwrap_or_default() * 3
}

/// Returns a pseudo-random delay below `max`, so that colliding candidates do not collide again.
fn jitter(store_id: u64, region_id: u64, now: Instant, max: Duration) -> Duration {
    let drawn = mix(mix(store_id) ^ region_id ^ now.as_nanos());

    Duration::from_millis(drawn % max.as_millis() as u64)
}

/// A peer's place in the order of the campaigns.
struct Rank {
    peers_before: u32,
    /// Whether the placement rules prefer the store of one of those peers.
    is_behind_preferred: bool,
}

/// Returns the rank of the peer on `store_id`. `preference` has groups of stores, the best first.
fn rank(region: &Region, preference: &[BTreeSet<u64>], store_id: u64, cause: Cause) -> Rank {
    let group_of = |store_id: u64| {
        let better_groups = preference
            .iter()
            .take_while(|group| !group.contains(&store_id));
        better_groups.count()
    };
    let place_of = |store_id: u64| (group_of(store_id), mix(region.get_id() ^ mix(store_id)));

    let stores_before: BTreeSet<u64> = members::voters(region)
        .into_iter()
        .flatten()
        .filter_map(|peer_id| members::by_id(region, peer_id))
        .map(metapb::Peer::get_store_id)
        .filter(|other| Some(*other) != cause.former_leader_store())
        .filter(|other| place_of(*other) < place_of(store_id))
        .collect();

    Rank {
        peers_before: u32::try_from(stores_before.len()).unwrap_or(u32::MAX),
        is_behind_preferred: stores_before
            .iter()
            .any(|other| group_of(*other) < group_of(store_id)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::fixture::region;

    const STORE_3_FAILED: Cause = Cause::StoreFailed((3, 1));

    #[test]
    fn survivors_campaign_in_an_order_that_differs_between_regions() {
        let orders: BTreeSet<[u32; 2]> = (1..=20)
            .map(region)
            .map(|region| {
                [1, 2].map(|store_id| rank(&region, &[], store_id, STORE_3_FAILED).peers_before)
            })
            .collect();

        assert_eq!(orders, BTreeSet::from([[0, 1], [1, 0]]));
    }

    #[test]
    fn preferred_store_campaigns_first_in_every_region() {
        let preference = [BTreeSet::from([2])];

        for region in (1..=20).map(region) {
            assert_eq!(
                rank(&region, &preference, 2, STORE_3_FAILED).peers_before,
                0
            );
            assert!(rank(&region, &preference, 1, STORE_3_FAILED).is_behind_preferred);
        }
    }
}
