//! What the shards of a store have found not to advance, for the store heartbeat.

use std::collections::{BTreeMap, BTreeSet};

use super::StoreMeta;

/// The regions of a store, or of one shard, that do not advance.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StallReport {
    /// The regions whose local replica makes no progress.
    pub stuck_replicas: BTreeSet<u64>,
    /// The led regions that have been the source of a merge for long, each with its target.
    pub prepared_merges: BTreeMap<u64, u64>,
}

impl StoreMeta {
    pub(crate) fn set_stall_report(&self, shard: usize, report: StallReport) {
        self.shards[shard].lock().stalls = report;
    }

    /// Returns the regions of all shards that do not advance.
    #[doc(hidden)]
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
