//! The loop that lets the engine split the regions with many reads.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;
use raftkv::LoadThresholds;
use runtime::{Runtime, Shutdown};

use crate::node_engine::NodeEngine;

const INTERVAL: Duration = Duration::from_secs(1);

/// The thresholds with which no region is split.
pub(crate) const NEVER: LoadThresholds = LoadThresholds { reads: 0, bytes: 0 };

/// Runs checks until `stop`. Each check calls `thresholds` once.
pub(crate) fn start<N: NodeEngine>(
    regions: N,
    mut thresholds: impl FnMut() -> LoadThresholds + Send + 'static,
    runtime: &Runtime,
    stop: Shutdown,
) {
    let timer = runtime.timer.clone();

    drop(runtime.spawner.spawn(async move {
        let checks = async {
            loop {
                timer.sleep(INTERVAL).await;
                regions.split_by_load(thresholds()).await;
            }
        };
        select(stop.wait(), pin!(checks)).await;
    }));
}
