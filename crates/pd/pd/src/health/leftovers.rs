//! Finds what operators and tools have begun in PD and not ended: barriers, restores and drains.

use std::time::Duration;

use cluster_control::internal::RESTORE_PREFIX;
use pd_core::gc::FOREVER;
use pd_scheduler::internal::evictions;

use super::feeds::LogBackup;
use crate::service::{Shared, global_config};

/// The bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;

/// TiDB's default, for a cluster in which PD does not run GC.
const DEFAULT_GC_LIFE_TIME: Duration = Duration::from_secs(600);

/// A GC barrier that is older than the GC life time.
#[derive(Clone, Debug)]
pub(crate) struct BlockingBarrier {
    pub(crate) service_id: String,
    /// How far the safe point would advance without it.
    pub(crate) delay: Duration,
    pub(crate) never_expires: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    pub(crate) barriers: Vec<BlockingBarrier>,
    pub(crate) unfinished_restores: u64,
    /// The stores that are drained without a time limit.
    pub(crate) drained_stores: Vec<u64>,
    pub(crate) log_backup: Option<LogBackup>,
}

pub(super) fn collect(shared: &Shared) -> Leftovers {
    let now = shared.oracle.moment();
    let now_ms = shared
        .runtime
        .clock
        .unix_millis()
        .max(now.ts >> LOGICAL_BITS);
    let life_time = match shared.gc_schedule.lock().life_time {
        Duration::ZERO => DEFAULT_GC_LIFE_TIME,
        configured => configured,
    };

    shared.cluster.read(|state| {
        let barriers = state
            .gc()
            .all_live_barriers(now)
            .filter_map(|(service_id, barrier)| {
                let age = Duration::from_millis(now_ms.checked_sub(barrier.ts >> LOGICAL_BITS)?);
                Some(BlockingBarrier {
                    service_id: service_id.to_owned(),
                    delay: age.checked_sub(life_time)?,
                    never_expires: barrier.expires_at == FOREVER,
                })
            });

        // The survey reports a document that does not parse.
        let drained_stores = evictions::without_end(state.etcd(), shared.cluster_id);

        Leftovers {
            barriers: barriers.collect(),
            unfinished_restores: global_config::count_names(state.etcd(), RESTORE_PREFIX),
            drained_stores: drained_stores.unwrap_or_default(),
            log_backup: LogBackup::of(state),
        }
    })
}
