//! Finds what operators and tools have begun in PD and not ended: barriers, restores and drains.

use std::time::Duration;

use cluster_control::RESTORE_PREFIX;
use pd_core::gc::FOREVER;
use pd_core::state::PdState;
use pd_gc::LogTask;
use pd_health::{BlockingBarrier, Leftovers, LogBackup};
use pd_scheduler::evictions;

use crate::service::{Shared, global_config};

/// The bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;

/// TiDB's default, for a cluster in which PD does not run GC.
const DEFAULT_GC_LIFE_TIME: Duration = Duration::from_secs(600);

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
            log_backup: log_backup(state),
        }
    })
}

fn log_backup(state: &PdState) -> Option<LogBackup> {
    let task = LogTask::of(state)?;

    Some(LogBackup {
        errors: task.errors(state),
        needs_base: task.needs_base(state),
        problem: task.problem(state),
        name: task.name.0,
        checkpoint: task.checkpoint.into_inner(),
        is_paused: task.is_paused,
    })
}
