//! The loop that copies the background settings of PD's resource groups to the store.

use std::time::Duration;

use futures::future::select;
use node_config::sys;
use pd_client::RpcClient;
use resource_control::BackgroundLimits;
use runtime::{Shutdown, Timer};

use crate::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the limits of background jobs, which follow the resource groups in PD.
pub fn follow_resource_groups(node: &NodeContext, pd: &RpcClient) -> BackgroundLimits {
    let limits = BackgroundLimits::new(&node.runtime, sys::cpu_count());

    let timer = node.runtime.timer.clone();
    let polls = follow(pd.clone(), limits.clone(), timer, node.tasks_stop());
    drop(node.runtime.spawner.spawn(polls));

    limits
}

/// Runs until `stop`. The last settings stay while PD is unavailable, which the heartbeats log.
async fn follow(pd: RpcClient, limits: BackgroundLimits, timer: Timer, stop: Shutdown) {
    let polls = async {
        loop {
            if let Ok(groups) = pd.resource_groups().await {
                limits.set_groups(groups);
            }
            timer.sleep(POLL_INTERVAL).await;
        }
    };
    select(stop.wait(), std::pin::pin!(polls)).await;
}
