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

use kvproto::metapb;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Notice, Peer};
use crate::members;

/// What a peer knows about corrupt SSTs under the replicas of its region.
#[derive(Default)]
pub(super) struct CorruptData {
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

impl<L: RaftLog> Peer<L> {
    /// Reports that this replica overlaps a corrupt SST. The store calls it at every tick.
    pub(crate) fn report_corrupt_data(&mut self, now: Instant) {
        if self.is_quarantined() || !self.is_initialized() {
            return;
        }

        for other in self.known_peers() {
            self.send_notice(&other, Notice::CorruptData);
        }
        self.receive_corruption_report(&self.me.clone(), now);
    }

    pub(super) fn receive_corruption_report(&mut self, from: &metapb::Peer, now: Instant) {
        let peer_id = from.get_id();
        if members::by_id(self.region(), peer_id).is_none() {
            return;
        }

        let config = &self.context.config;
        let after_election_timeout = now + config.tick_interval * config.election_ticks as u32;
        let reports = &mut self.corrupt_data.get_or_insert_default().reports;
        reports.retain(|_, series| now < series.expires_at);

        let series = reports.entry(peer_id).or_insert_with(|| Reports {
            expires_at: now,
            responders: BTreeSet::from([self.me.get_id()]),
        });
        series.expires_at = after_election_timeout;
        let responders = series.responders.clone();

        if !self.is_leader() || !self.has_own_entry_applied() {
            return;
        }
        let is_own_report = peer_id == self.me.get_id();
        if !self.can_do_without(peer_id, now) {
            if is_own_report && let Some(transferee) = self.intact_voter(now) {
                // If the transfer is rejected, the next tick tries again.
                let _ = self.transfer_leader(transferee);
            }
            return;
        }

        // A store that failed just before the first report still looks live for a moment.
        if !self.has_quorum_without(peer_id, |voter| responders.contains(&voter)) {
            return self.broadcast_heartbeat();
        }

        self.corrupt_data.get_or_insert_default().grant = Some(Grant {
            peer_id,
            exclusive_until: after_election_timeout,
        });
        if is_own_report {
            self.receive_quarantine_grant(from, now);
        } else {
            self.send_notice(from, Notice::QuarantineGranted);
        }
    }

    /// Records that a peer has outlived the corruption reports that this leader has so far.
    pub(super) fn record_responder(&mut self, peer_id: u64) {
        if let Some(state) = &mut self.corrupt_data {
            for series in state.reports.values_mut() {
                series.responders.insert(peer_id);
            }
        }
    }

    pub(super) fn receive_quarantine_grant(&mut self, from: &metapb::Peer, now: Instant) {
        let is_from_leader = from.get_id() == self.raft.raft.leader_id;
        // A restore cannot be interrupted. The leader grants the quarantine again afterwards.
        let has_snapshot = self.is_restoring() || self.incoming_region().is_some();

        if is_from_leader && !has_snapshot && self.has_corrupt_data(self.me.get_id(), now) {
            self.quarantine("its range overlaps a corrupt SST".to_owned());
        }
    }

    /// Returns whether the region keeps a live quorum and an intact replica without `peer_id`.
    fn can_do_without(&self, peer_id: u64, now: Instant) -> bool {
        let grant = self.corrupt_data.as_ref().and_then(|state| state.grant);
        let is_another_leaving =
            grant.is_some_and(|grant| grant.peer_id != peer_id && now < grant.exclusive_until);
        let is_region_changing = self.raft.raft.has_pending_conf() || self.merge_state().is_some();
        if is_another_leaving || is_region_changing {
            return false;
        }

        self.has_quorum_without(peer_id, |_| true) && self.intact_voter(now).is_some()
    }

    /// Returns whether the replicating voters for which `counts` holds are a quorum without
    /// `peer_id`.
    fn has_quorum_without(&self, peer_id: u64, counts: impl Fn(u64) -> bool) -> bool {
        let keeps_quorum = |voters: &BTreeSet<u64>| {
            let others = voters.iter().copied().filter(|voter| *voter != peer_id);
            let live = others.filter(|voter| self.is_replicating(*voter) && counts(*voter));
            live.count() * 2 > voters.len()
        };
        members::voters(self.region()).iter().all(keeps_quorum)
    }

    /// Returns a live voter that has reported no corruption.
    fn intact_voter(&self, now: Instant) -> Option<u64> {
        let mut voters = members::voters(self.region()).into_iter().flatten();
        voters.find(|voter| self.is_replicating(*voter) && !self.has_corrupt_data(*voter, now))
    }

    /// Returns whether a peer is this leader, or follows its log. A peer that has not responded in
    /// this term has a match index of 0, and so counts as pending.
    fn is_replicating(&self, peer_id: u64) -> bool {
        if peer_id == self.me.get_id() {
            return true;
        }

        let is_responsive = self.silent_ticks(peer_id) <= self.context.config.election_ticks / 2
            && !self.is_on_silent_store(peer_id);
        let is_stalled = self.is_stuck(peer_id) || self.membership.stalls.has_apply_lag(peer_id);

        is_responsive && !is_stalled && self.pending_peers().all(|peer| peer.get_id() != peer_id)
    }

    pub(super) fn has_corrupt_data(&self, peer_id: u64, now: Instant) -> bool {
        let state = self.corrupt_data.as_ref();
        let series = state.and_then(|state| state.reports.get(&peer_id));
        series.is_some_and(|series| now < series.expires_at)
    }
}
