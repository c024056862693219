//! The region heartbeat that a leader sends to PD.

use kvproto::metapb;
use kvproto::pdpb::{PeerStats, RegionHeartbeatRequest};
use raft_log_engine::RaftLog;

use super::Peer;

impl<L: RaftLog> Peer<L> {
    /// Returns the region heartbeat with the region, its leader, and its down and pending peers, or
    /// `None` if this peer is not the leader. The region's size is not set: only the engine knows
    /// it.
    pub fn region_heartbeat(&self) -> Option<RegionHeartbeatRequest> {
        if !self.is_leader() {
            return None;
        }
        let mut heartbeat = RegionHeartbeatRequest::default();
        heartbeat.set_region(self.region().clone());
        heartbeat.set_leader(self.me.clone());
        heartbeat.set_term(self.term());
        heartbeat.set_down_peers(self.down_peers().into());
        heartbeat.set_pending_peers(self.pending_peers().cloned().collect());
        Some(heartbeat)
    }

    /// Returns the silent and the stuck peers, each with the seconds since its last message.
    fn down_peers(&self) -> Vec<PeerStats> {
        let members = self.region().get_peers().iter();
        let followers = members.filter(|member| member.get_id() != self.me.get_id());
        let down = followers
            .filter(|member| self.is_silent(member.get_id()) || self.is_stuck(member.get_id()));
        let down = down.map(|member| {
            let ticks = self.silent_ticks(member.get_id());
            let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
            let silence = self.context.config.tick_interval.saturating_mul(ticks);
            let mut stats = PeerStats::default();
            stats.set_peer(member.clone());
            stats.set_down_seconds(silence.as_secs());
            stats
        });
        down.collect()
    }

    /// Returns the pending peers, which need compacted entries and so wait for a snapshot. Empty on
    /// a follower.
    pub(super) fn pending_peers(&self) -> impl Iterator<Item = &metapb::Peer> {
        let first = self.raft.store().truncated().index;
        let members = self.region().get_peers().iter();
        members.filter(move |member| {
            let progress = self.raft.raft.prs().get(member.get_id());
            self.is_leader() && progress.is_some_and(|progress| progress.matched < first)
        })
    }
}
