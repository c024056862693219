//! The store's report of its stuck replicas and of merges that stay prepared.
//!
//! A leader finds a stuck follower (`Stalls`), but cannot tell it from one whose store has just
//! returned or is restoring its snapshot. So the store reports the replica only after the leader's
//! notices have arrived for an election timeout, and only for as long as they continue.

use std::collections::BTreeMap;

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Store;
use crate::meta::StallReport;

/// A leader repeats its notice in every tick. It has stopped after this many ticks without one.
const NOTICE_GAP_TICKS_MAX: u64 = 3;

/// The local replicas that their leaders consider stuck, by region id.
#[derive(Default)]
pub(super) struct StuckNotices(BTreeMap<u64, Notices>);

struct Notices {
    first_tick: u64,
    last_tick: u64,
    is_confirmed: bool,
}

impl StuckNotices {
    pub(super) fn forget(&mut self, region_id: u64) {
        self.0.remove(&region_id);
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    pub(super) fn receive_stuck_notice(&mut self, notice: &RaftMessage) {
        let region_id = notice.get_region_id();
        let peer_id = notice.get_to_peer().get_id();

        // A restore is progress that the leader cannot see, and a quarantine has its own report.
        let is_exempt = self.peers.get(&region_id).is_some_and(|peer| {
            peer.is_restoring() || peer.is_quarantined() || peer.me().get_id() > peer_id
        });
        if is_exempt {
            return self.stuck_notices.forget(region_id);
        }

        let notices = self.stuck_notices.0.entry(region_id).or_insert(Notices {
            first_tick: self.ticks,
            last_tick: self.ticks,
            is_confirmed: false,
        });
        notices.last_tick = self.ticks;

        let election_ticks = self.context.config.election_ticks as u64;
        if !notices.is_confirmed && self.ticks - notices.first_tick >= election_ticks {
            notices.is_confirmed = true;
            tracing::warn!(
                region_id,
                peer_id,
                "replica makes no progress; PD replaces it if the others have a quorum"
            );
        }
    }

    /// Updates what the next store heartbeat says about this shard.
    pub(super) fn report_stalls(&mut self) {
        let mut report = StallReport::default();

        let by_region = &mut self.stuck_notices.0;
        by_region.retain(|_, notices| self.ticks - notices.last_tick <= NOTICE_GAP_TICKS_MAX);
        for (region_id, notices) in by_region {
            if notices.is_confirmed {
                report.stuck_replicas.insert(*region_id);
            }
        }

        // A merging peer does not hibernate.
        for region_id in &self.ticking {
            if let Some(peer) = self.peers.get(region_id)
                && let Some(merge) = peer.merge_state()
                && peer.is_leader()
                && peer.merging_timeouts() > 0
            {
                report
                    .prepared_merges
                    .insert(*region_id, merge.get_target().get_id());
            }
        }

        self.meta.set_stall_report(self.shard, report);
    }
}
