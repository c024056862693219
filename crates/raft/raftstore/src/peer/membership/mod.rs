//! What a peer knows about the other peers of its region beyond their metadata: which ones respond,
//! which ones advance, and whether PD has yet to learn of a change in that.

mod quorum_pace;
mod stalls;

use std::collections::BTreeMap;

use kvproto_messages::metapb;
use kvproto_messages::pdpb::PeerStats;

use super::Facts;
use crate::members;
pub(super) use quorum_pace::QuorumPace;
use quorum_pace::QuorumWatch;
use stalls::Stalls;
pub(super) use stalls::{ApplyProgress, ApplyWatch};

/// A peer is down after this many election timeouts without a message.
const DOWN_TIMEOUTS: usize = 4;

#[derive(Default)]
pub(super) struct Membership {
    /// Peers that have sent messages to this one but are not in the local region metadata.
    peer_cache: BTreeMap<u64, metapb::Peer>,
    /// On a leader: the ticks since the last message from each peer.
    silent_ticks: BTreeMap<u64, usize>,
    stalls: Stalls,
    /// Unused unless [`Config::adapts_election_timeout`](crate::Config::adapts_election_timeout).
    quorum_watch: QuorumWatch,
    /// On a leader: the number of peers that waited for a snapshot when they were last counted.
    pending_count: usize,
    /// A peer has returned, is stuck or is quarantined, and `Event::CaughtUp` is not emitted yet.
    needs_report: bool,
}

/// The addresses of other peers.
impl Membership {
    /// Remembers a peer that may have a newer state of the region.
    pub(super) fn cache(&mut self, peer: &metapb::Peer) {
        self.peer_cache.insert(peer.get_id(), peer.clone());
    }

    pub(super) fn cache_unless_member(&mut self, facts: &Facts<'_>, peer: &metapb::Peer) {
        if facts.member(peer.get_id()).is_none() {
            self.cache(peer);
        }
    }

    pub(super) fn find<'a>(&'a self, facts: &Facts<'a>, peer_id: u64) -> Option<&'a metapb::Peer> {
        facts
            .member(peer_id)
            .or_else(|| self.peer_cache.get(&peer_id))
    }

    /// Returns the peers on other stores, including those known only from messages.
    pub(super) fn known_peers(&self, facts: &Facts<'_>) -> Vec<metapb::Peer> {
        let members = facts.region.get_peers().iter();

        members
            .chain(self.peer_cache.values())
            .filter(|peer| peer.get_store_id() != facts.store_id)
            .cloned()
            .collect()
    }
}

/// Which followers respond to this leader.
impl Membership {
    pub(super) fn record_message(&mut self, facts: &Facts<'_>, peer_id: u64) {
        assert!(facts.is_leader(), "only a leader tracks its followers");

        self.needs_report |= self.is_silent(facts, peer_id);
        if self.has_missed_heartbeats(facts, peer_id) {
            self.reset_stall(facts, peer_id);
        }
        self.silent_ticks.insert(peer_id, 0);
    }

    pub(super) fn tick_silence(&mut self, facts: &Facts<'_>) {
        for member in facts.region.get_peers() {
            *self.silent_ticks.entry(member.get_id()).or_default() += 1;
        }

        if facts.config.adapts_election_timeout {
            self.tick_quorum_watch(facts);
        }
    }

    fn tick_quorum_watch(&mut self, facts: &Facts<'_>) {
        let has_quorum_responded = members::is_quorum(facts.region, |voter| {
            voter == facts.peer_id() || self.has_responded_recently(facts, voter)
        });

        match has_quorum_responded {
            true => self.quorum_watch.tick_responsive(facts.config),
            false => self.quorum_watch.tick_silent(),
        }
    }

    /// Returns how promptly a quorum has lately responded. Valid only on a leader.
    pub(super) fn quorum_pace(&self) -> QuorumPace {
        self.quorum_watch.pace()
    }

    /// Counts the `ticks` for which this peer has hibernated against the peers that are down.
    pub(super) fn add_hibernation(&mut self, facts: &Facts<'_>, ticks: usize) {
        for silent_ticks in self.silent_ticks.values_mut() {
            if *silent_ticks > down_ticks(facts) {
                *silent_ticks += ticks;
            }
        }
    }

    pub(super) fn forget_silence(&mut self) {
        self.silent_ticks.clear();
    }

    /// Makes a quarantined follower count as down at once. Returns whether it did not before.
    pub(super) fn mark_down(&mut self, facts: &Facts<'_>, peer_id: u64) -> bool {
        let is_follower = facts.is_leader() && facts.member(peer_id).is_some();
        if !is_follower || self.is_silent(facts, peer_id) {
            return false;
        }

        self.silent_ticks.insert(peer_id, down_ticks(facts) + 1);
        self.needs_report = true;
        true
    }

    fn silent_ticks(&self, peer_id: u64) -> usize {
        self.silent_ticks.get(&peer_id).copied().unwrap_or_default()
    }

    /// Returns whether a peer has sent nothing for long enough to be reported as down.
    pub(super) fn is_silent(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > down_ticks(facts)
    }

    pub(super) fn has_missed_heartbeats(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > facts.config.election_ticks
    }

    /// Returns whether another peer or its store has stopped responding.
    pub(super) fn is_down(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        peer_id != facts.peer_id()
            && (self.is_silent(facts, peer_id) || facts.is_on_silent_store(peer_id))
    }

    pub(super) fn has_responded_recently(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) <= facts.config.election_ticks / 2
            && !facts.is_on_silent_store(peer_id)
    }

    /// Returns whether the voters of `region` that are not silent are a quorum.
    pub(super) fn has_responsive_quorum(&self, facts: &Facts<'_>, region: &metapb::Region) -> bool {
        members::is_quorum(region, |voter| {
            voter == facts.peer_id() || !self.is_silent(facts, voter)
        })
    }

    /// Returns whether a follower can still use a snapshot that is not sent yet.
    pub(super) fn awaits_snapshot(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        // A live store is silent too while it has no initialized peer in common with this one.
        let ticks_max = match facts.is_on_silent_store(peer_id) {
            true => facts.config.heartbeat_ticks + 1,
            false => facts.config.election_ticks,
        };

        facts.is_leader()
            && facts.member(peer_id).is_some()
            && self.silent_ticks(peer_id) <= ticks_max
    }
}

/// Which followers advance.
impl Membership {
    pub(super) fn record_apply_lag(&mut self, facts: &Facts<'_>, peer_id: u64, applied: u64) {
        if facts.is_leader() {
            self.stalls.record_apply_lag(peer_id, applied);
        }
    }

    pub(super) fn has_apply_lag(&self, peer_id: u64) -> bool {
        self.stalls.reported_apply_index(peer_id).is_some()
    }

    pub(super) fn is_stuck(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        self.stalls.is_stuck(facts.config, peer_id)
    }

    /// Returns whether a peer is this leader, or follows its log. A peer that has not responded in
    /// this term has a match index of 0, and so counts as pending.
    pub(super) fn is_replicating(&self, facts: &Facts<'_>, peer_id: u64) -> bool {
        if peer_id == facts.peer_id() {
            return true;
        }

        self.has_responded_recently(facts, peer_id)
            && !self.is_stuck(facts, peer_id)
            && !self.has_apply_lag(peer_id)
            && !facts.is_pending(peer_id)
    }

    /// Records that a snapshot for a follower was rejected or delivered.
    pub(super) fn snapshot_ended(&mut self, peer_id: u64) {
        self.stalls.snapshot_ended(peer_id);
    }

    /// Gives a follower the full time to advance again.
    pub(super) fn reset_stall(&mut self, facts: &Facts<'_>, peer_id: u64) {
        self.needs_report |= self.is_stuck(facts, peer_id);
        self.stalls.reset(peer_id);
    }

    pub(super) fn forget_stalls(&mut self) {
        self.stalls = Stalls::default();
    }

    /// Counts a tick in which no follower can become stuck.
    pub(super) fn tick_without_stalls(&mut self, facts: &Facts<'_>) {
        self.stalls.expire(facts);

        for member in facts.region.get_peers() {
            self.reset_stall(facts, member.get_id());
        }
    }

    /// Counts a tick against the followers that are behind, and returns the stuck ones. A follower
    /// `is_waiting` if the leader has yet to send it entries or a snapshot.
    pub(super) fn tick_stalls<'a>(
        &mut self,
        facts: &Facts<'a>,
        is_waiting: impl Fn(u64) -> bool,
    ) -> Vec<&'a metapb::Peer> {
        self.stalls.expire(facts);

        let mut stuck = Vec::new();
        for follower in facts.other_members() {
            let peer_id = follower.get_id();
            let Some(index) = self.progress_if_behind(facts, peer_id) else {
                self.reset_stall(facts, peer_id);
                continue;
            };

            let was_stuck = self.is_stuck(facts, peer_id);
            self.stalls.tick_follower(peer_id, index, &is_waiting);

            let is_stuck = self.is_stuck(facts, peer_id);
            self.needs_report |= is_stuck != was_stuck;
            if is_stuck {
                stuck.push(follower);
            }
        }
        stuck
    }

    /// Returns the index that a follower has reached, unless it is up to date or its store is down.
    fn progress_if_behind(&self, facts: &Facts<'_>, peer_id: u64) -> Option<u64> {
        if facts.is_on_silent_store(peer_id) {
            return None;
        }
        if let Some(applied) = self.stalls.reported_apply_index(peer_id) {
            return Some(applied);
        }

        let matched = facts.match_index(peer_id)?;
        let is_behind = matched < facts.last_index || self.has_missed_heartbeats(facts, peer_id);
        is_behind.then_some(matched)
    }
}

/// What PD must learn.
impl Membership {
    pub(super) fn count_pending_peers(&mut self, facts: &Facts<'_>) {
        self.pending_count = facts.pending_peers().count();
    }

    pub(super) fn has_pending_peers(&self) -> bool {
        self.pending_count > 0
    }

    /// Returns whether a follower has caught up, returned or failed since the last call, so that PD
    /// needs a region heartbeat.
    pub(super) fn take_report(&mut self, facts: &Facts<'_>) -> bool {
        let needs_report = std::mem::take(&mut self.needs_report);
        if !self.has_pending_peers() && !needs_report {
            return false;
        }

        let count_before = self.pending_count;
        self.count_pending_peers(facts);
        facts.is_leader() && (self.pending_count < count_before || needs_report)
    }

    /// Returns the silent and the stuck followers, each with the seconds since its last message.
    pub(super) fn down_peers(&self, facts: &Facts<'_>) -> Vec<PeerStats> {
        let mut down_peers = Vec::new();

        for follower in facts.other_members() {
            let peer_id = follower.get_id();
            if !self.is_silent(facts, peer_id) && !self.is_stuck(facts, peer_id) {
                continue;
            }

            let ticks = u32::try_from(self.silent_ticks(peer_id)).unwrap_or(u32::MAX);
            let silence = facts.config.tick_interval.saturating_mul(ticks);

            let mut stats = PeerStats::default();
            stats.set_peer(follower.clone());
            stats.set_down_seconds(silence.as_secs());
            down_peers.push(stats);
        }
        down_peers
    }
}

fn down_ticks(facts: &Facts<'_>) -> usize {
    DOWN_TIMEOUTS * facts.config.election_ticks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX, TRUNCATED_INDEX, peer};

    #[test]
    fn silent_follower_is_down_until_it_responds_and_its_return_is_reported() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut membership = Membership::default();

        for _ in 0..=down_ticks(&facts) {
            assert!(membership.down_peers(&facts).is_empty());
            membership.tick_silence(&facts);
            membership.record_message(&facts, 2);
        }
        let down_peers = membership.down_peers(&facts);
        assert_eq!(down_peers.len(), 1);
        assert_eq!(down_peers[0].get_peer(), &peer(3));
        assert!(membership.has_responsive_quorum(&facts, facts.region));
        assert!(!membership.take_report(&facts));

        membership.record_message(&facts, 3);
        assert!(membership.down_peers(&facts).is_empty());
        assert!(membership.take_report(&facts));
        assert!(!membership.take_report(&facts));
    }

    #[test]
    fn follower_that_no_longer_needs_a_snapshot_is_reported() {
        let mut fixture = Fixture::new();
        fixture.set_match_index(3, TRUNCATED_INDEX - 1);

        let mut membership = Membership::default();
        membership.count_pending_peers(&fixture.leader());
        assert!(!membership.take_report(&fixture.leader()));

        fixture.set_match_index(3, TRUNCATED_INDEX);
        assert!(membership.take_report(&fixture.leader()));
    }

    #[test]
    fn only_a_follower_that_neither_advances_nor_waits_becomes_stuck() {
        let mut fixture = Fixture::new();
        fixture.set_match_index(2, LAST_INDEX - 2);
        fixture.set_match_index(3, LAST_INDEX - 2);

        let mut membership = Membership::default();
        let mut tick = |fixture: &Fixture| {
            let stuck = membership.tick_stalls(&fixture.leader(), |peer_id| peer_id == 2);
            stuck.iter().map(|peer| peer.get_id()).collect::<Vec<_>>()
        };

        for _ in 0..stalls::stuck_ticks(fixture.leader().config) {
            assert!(tick(&fixture).is_empty());
        }
        assert_eq!(tick(&fixture), [3]);

        fixture.set_match_index(3, LAST_INDEX - 1);
        assert!(tick(&fixture).is_empty());
    }
}
