//! What the shards of a store have found not to advance, for the exchanges with PD.

use std::collections::{BTreeMap, BTreeSet};

use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftMessage;

use super::StoreMeta;
use crate::store::stale_peer_response;

/// The regions of a store, or of one shard, that do not advance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StallReport {
    /// The regions whose local replica makes no progress.
    pub stuck_replicas: BTreeSet<u64>,
    /// The led regions that have been the source of a merge for long, each with its target.
    pub prepared_merges: BTreeMap<u64, u64>,
}

/// The question to PD whether a peer that has long been without a leader is still a member.
#[derive(Debug)]
pub struct StalePeerCheck(RaftMessage);

impl StalePeerCheck {
    /// Returns the region to look up.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.0.get_region_id()
    }

    /// Returns the message for the store if PD's `region` is newer than the peer's. PD knows only
    /// applied conf changes, so it can respond like another replica.
    #[must_use]
    pub fn response(&self, region: &Region) -> Option<RaftMessage> {
        stale_peer_response(&self.0, region)
    }
}

impl StoreMeta {
    pub(crate) fn queue_stale_peer_check(&self, check: RaftMessage) {
        let checks = &mut self.regions.lock().stale_peer_checks;
        checks.insert(check.get_region_id(), StalePeerCheck(check));
    }

    /// Returns the checks that peers have requested since the last call.
    pub fn take_stale_peer_checks(&self) -> Vec<StalePeerCheck> {
        let checks = std::mem::take(&mut self.regions.lock().stale_peer_checks);
        checks.into_values().collect()
    }

    pub(crate) fn set_stall_report(&self, shard: usize, report: StallReport) {
        self.shards[shard].lock().stalls = report;
    }

    /// Returns the regions of all shards that do not advance.
    pub fn stall_report(&self) -> StallReport {
        let mut report = StallReport::default();
        for shard in &self.shards {
            let stalls = &shard.lock().stalls;
            report.stuck_replicas.extend(&stalls.stuck_replicas);
            report.prepared_merges.extend(&stalls.prepared_merges);
        }
        report
    }
}
