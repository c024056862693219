//! What a peer knows about the other peers of its region beyond their metadata: which ones
//! respond, and which ones wait for a snapshot.

use std::collections::BTreeMap;

use kvproto::metapb;
use raft_log_engine::RaftLog;

use super::Peer;
use super::stall::Stalls;
use crate::members;
use crate::output::{Event, Output};

/// A peer is down after this many election timeouts without a message.
const DOWN_TIMEOUTS: usize = 4;

#[derive(Default)]
pub(super) struct Membership {
    /// Peers that have sent messages to this one but are not in the local region metadata.
    pub(super) peer_cache: BTreeMap<u64, metapb::Peer>,
    /// On a leader: the ticks since the last message from each peer.
    pub(super) silence: BTreeMap<u64, usize>,
    /// On a leader: the number of peers that wait for a snapshot.
    pub(super) waiting: usize,
    /// A peer has returned, is stuck or is quarantined, and `Event::CaughtUp` is not emitted yet.
    pub(super) needs_report: bool,
    pub(super) stalls: Stalls,
}

impl Membership {
    pub(super) fn add_silence(&mut self, region: &metapb::Region) {
        for peer in region.get_peers() {
            *self.silence.entry(peer.get_id()).or_default() += 1;
        }
    }
}

impl<L: RaftLog> Peer<L> {
    /// Returns whether a peer is down: this leader has received nothing from it for more than 4
    /// election timeouts.
    pub fn is_silent(&self, peer_id: u64) -> bool {
        self.silent_ticks(peer_id) > DOWN_TIMEOUTS * self.context.config.election_ticks
    }

    /// Returns the ticks since this leader last received a message from a peer.
    pub(crate) fn silent_ticks(&self, peer_id: u64) -> usize {
        self.membership
            .silence
            .get(&peer_id)
            .copied()
            .unwrap_or_default()
    }

    /// Reports a quarantined follower as down at once.
    pub(super) fn mark_down(&mut self, peer_id: u64) {
        let is_member = members::by_id(self.region(), peer_id).is_some();
        if self.is_leader() && is_member && !self.is_silent(peer_id) {
            let ticks = DOWN_TIMEOUTS * self.context.config.election_ticks + 1;
            self.membership.silence.insert(peer_id, ticks);
            self.membership.needs_report = true;
            self.raft.report_unreachable(peer_id);
        }
    }

    pub(super) fn region_changed(&mut self, output: &mut Output) {
        if let Some(me) = members::by_id(self.region(), self.me.get_id()) {
            self.me = me.clone();
        }
        let region = self.region().clone();
        output.events.push(Event::RegionChanged(Box::new(region)));
        self.membership.waiting = self.pending_peers().count();
        self.supporters_changed();
    }

    pub(super) fn notice_caught_up(&mut self, output: &mut Output) {
        let needs_report = std::mem::take(&mut self.membership.needs_report);
        if self.membership.waiting == 0 && !needs_report {
            return;
        }
        let left = self.pending_peers().count();
        if self.is_leader() && (left < self.membership.waiting || needs_report) {
            let region_id = self.region().get_id();
            output.events.push(Event::CaughtUp { region_id });
        }
        self.membership.waiting = left;
    }
}
