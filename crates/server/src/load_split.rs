//! The loop that lets the engine split the regions with many reads.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use parking_lot::Mutex;
use raftkv::LoadThresholds;
use runtime::{Runtime, Shutdown};

use crate::config::Config;
use crate::node_engine::NodeEngine;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs checks until `stop`. Returns the function that takes changed thresholds.
pub(crate) fn start<N: NodeEngine>(
    regions: N,
    config: &Config,
    runtime: &Runtime,
    stop: Shutdown,
) -> impl Fn(&Config) + Send + Sync + use<N> {
    let thresholds = Arc::new(Mutex::new(config.split.thresholds()));
    let (current, timer) = (thresholds.clone(), runtime.timer.clone());
    drop(runtime.spawner.spawn(async move {
        let checks = async {
            loop {
                timer.sleep(INTERVAL).await;
                let thresholds: LoadThresholds = *current.lock();
                regions.split_by_load(thresholds).await;
            }
        };
        select(stop.wait(), pin!(checks)).await;
    }));
    move |config| *thresholds.lock() = config.split.thresholds()
}
