//! The loop that lets the engine split the regions with many reads, and the thresholds for that.

mod saturation;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::select;
use node_config::{Config, LoadSplitConfig};
use parking_lot::Mutex;
use raftkv::{LoadThresholds, RaftEngine};
use runtime::{Runtime, Shutdown};
use yatp::Pool;

use self::saturation::{Saturation, StoreLoad};
use crate::context::StoreContext;

const INTERVAL: Duration = Duration::from_secs(1);

/// The thresholds with which no region is split.
const NEVER: LoadThresholds = LoadThresholds { reads: 0, bytes: 0 };

/// A region is never split below this fraction of the configured reads, so a very high threshold
/// still prevents splits.
const THRESHOLD_DIVISOR_MAX: u64 = 10;

/// A region with this multiple of the threshold is split into the most parts.
const RATIO_FOR_MOST_PARTS: u64 = 4;

/// Starts to split hot regions whenever the store is saturated.
pub fn start_load_split<E: KvEngine>(store: &StoreContext<'_, E>, read_pool: &Pool) {
    let node = store.node;
    let settings_of = |config: &Config| {
        let thresholds = configured_thresholds(&config.split);
        (thresholds, config.split.cpu_threshold)
    };

    let settings = Arc::new(Mutex::new(settings_of(store.config)));
    let changed = settings.clone();
    node.controller.subscribe_prefix("split.", move |config| {
        *changed.lock() = settings_of(config);
    });

    let mut saturation = Saturation::new(read_pool.clone(), node.runtime.clock.clone());
    let thresholds = move |dominant_rate| {
        let (configured, cpu_threshold) = *settings.lock();
        let load = saturation.check(cpu_threshold);

        thresholds_for(load, configured, dominant_rate)
    };

    let regions = store.regions.clone();
    spawn_checks(regions, thresholds, &node.runtime, node.tasks_stop());
}

pub(crate) fn configured_thresholds(config: &LoadSplitConfig) -> LoadThresholds {
    LoadThresholds {
        reads: config.qps_threshold,
        bytes: config.byte_threshold.0,
    }
}

/// Returns the thresholds that apply to a store. `dominant_rate` is the reads per second of the
/// region that has most of its reads.
fn thresholds_for(
    load: StoreLoad,
    configured: LoadThresholds,
    dominant_rate: Option<u64>,
) -> LoadThresholds {
    let rate_min = configured.reads / THRESHOLD_DIVISOR_MAX;

    match (load, dominant_rate) {
        (StoreLoad::KeepsUp, _) => NEVER,
        // Slow reads, such as scans over many old versions, fill the pool at a rate below the
        // configured threshold.
        (StoreLoad::QueuesReads, Some(rate)) if rate > rate_min => LoadThresholds {
            reads: rate.div_ceil(RATIO_FOR_MOST_PARTS).min(configured.reads),
            ..configured
        },
        (StoreLoad::QueuesReads | StoreLoad::LacksCpu, _) => configured,
    }
}

/// Runs checks until `stop`. Each check calls `thresholds` once, with
/// [`RaftEngine::dominant_read_rate`].
pub(crate) fn spawn_checks<E: KvEngine>(
    regions: RaftEngine<E>,
    mut thresholds: impl FnMut(Option<u64>) -> LoadThresholds + Send + 'static,
    runtime: &Runtime,
    stop: Shutdown,
) {
    let timer = runtime.timer.clone();

    drop(runtime.spawner.spawn(async move {
        let checks = async {
            loop {
                timer.sleep(INTERVAL).await;

                let current = thresholds(regions.dominant_read_rate());
                regions.split_by_load(current).await;
            }
        };
        select(stop.wait(), pin!(checks)).await;
    }));
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(StoreLoad::KeepsUp, 3000, Some(9000) => 0; "a store that keeps up")]
    #[test_case(StoreLoad::LacksCpu, 3000, Some(2000) => 3000; "busy with something else")]
    #[test_case(StoreLoad::QueuesReads, 3000, Some(20_000) => 3000; "fast reads")]
    #[test_case(StoreLoad::QueuesReads, 3000, Some(2000) => 500; "slow reads")]
    #[test_case(StoreLoad::QueuesReads, 3000, Some(50) => 3000; "too few reads")]
    #[test_case(StoreLoad::QueuesReads, 3000, None => 3000; "reads of several regions")]
    #[test_case(StoreLoad::QueuesReads, 5, Some(1) => 1; "a low threshold stays on")]
    #[test_case(StoreLoad::QueuesReads, 0, Some(2000) => 0; "a threshold that is off stays off")]
    fn threshold_follows_the_store(load: StoreLoad, reads: u64, dominant_rate: Option<u64>) -> u64 {
        let configured = LoadThresholds { reads, bytes: 0 };

        thresholds_for(load, configured, dominant_rate).reads
    }
}
