//! The store's report of its stuck replicas and of merges that stay prepared.
//!
//! A leader finds a stuck follower (`Stalls`), but cannot tell it from one whose store has just
//! returned or is restoring its snapshot. So the store reports the replica only after the leader's
//! notices have arrived for an election timeout, and only for as long as they continue.

use std::collections::BTreeMap;

use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::{PeerTable, Shard};
use crate::meta::StallReport;

/// A leader repeats its notice in every tick. It has stopped after this many ticks without one.
const NOTICE_GAP_TICKS_MAX: u64 = 3;

/// The local replicas that their leaders consider stuck.
pub(super) struct StuckNotices {
    shard: Shard,
    by_region: BTreeMap<u64, Notices>,
}

struct Notices {
    first_tick: u64,
    last_tick: u64,
    is_confirmed: bool,
}

impl StuckNotices {
    pub(super) fn new(shard: &Shard) -> Self {
        StuckNotices {
            shard: shard.clone(),
            by_region: BTreeMap::new(),
        }
    }

    pub(super) fn receive(
        &mut self,
        notice: &RaftMessage,
        peers: &PeerTable<impl RaftLog>,
        tick: u64,
    ) {
        let region_id = notice.get_region_id();
        let peer_id = notice.get_to_peer().get_id();

        // A restore is progress that the leader cannot see, and a quarantine has its own report.
        let is_exempt = peers.get(region_id).is_some_and(|peer| {
            peer.is_restoring() || peer.is_quarantined() || peer.me().get_id() > peer_id
        });
        if is_exempt {
            return self.forget(region_id);
        }

        let notices = self.by_region.entry(region_id).or_insert(Notices {
            first_tick: tick,
            last_tick: tick,
            is_confirmed: false,
        });
        notices.last_tick = tick;

        let election_ticks = self.shard.config().election_ticks as u64;
        if !notices.is_confirmed && tick - notices.first_tick >= election_ticks {
            notices.is_confirmed = true;
            tracing::warn!(
                region_id,
                peer_id,
                "replica makes no progress; PD replaces it if the others have a quorum"
            );
        }
    }

    pub(super) fn forget(&mut self, region_id: u64) {
        self.by_region.remove(&region_id);
    }

    /// Updates what the next store heartbeat says about this shard.
    pub(super) fn report(&mut self, peers: &PeerTable<impl RaftLog>, tick: u64) {
        let mut report = StallReport::default();

        self.by_region
            .retain(|_, notices| tick - notices.last_tick <= NOTICE_GAP_TICKS_MAX);
        for (region_id, notices) in &self.by_region {
            if notices.is_confirmed {
                report.stuck_replicas.insert(*region_id);
            }
        }

        // A merging peer does not hibernate.
        for region_id in peers.ticking() {
            if let Some(peer) = peers.get(*region_id)
                && let Some(merge) = peer.merge_state()
                && peer.is_leader()
                && peer.merging_timeouts() > 0
            {
                let target_id = merge.get_target().get_id();
                report.prepared_merges.insert(*region_id, target_id);
            }
        }

        self.shard
            .meta()
            .set_stall_report(self.shard.index(), report);
    }
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::MessageType;
    use test_case::test_case;

    use super::*;
    use crate::store::fixture::{self, Fixture};

    // An election timeout has 10 ticks.
    #[test_case(9, 9 => false; "before an election timeout")]
    #[test_case(10, 10 => true; "after an election timeout")]
    #[test_case(10, 13 => true; "during a gap")]
    #[test_case(10, 14 => false; "after the notices have stopped")]
    fn replica_is_reported_while_notices_continue(last_notice: u64, tick: u64) -> bool {
        let store = Fixture::with_regions(&[7]);
        let mut notices = StuckNotices::new(&store.shard);

        let notice = fixture::message(7, MessageType::MsgHup);
        for notice_tick in 0..=last_notice {
            notices.receive(&notice, &store.peers, notice_tick);
        }
        notices.report(&store.peers, tick);

        store
            .shard
            .meta()
            .stall_report()
            .stuck_replicas
            .contains(&7)
    }
}
