//! The loop that copies the background settings of PD's resource groups to the store.

use std::time::Duration;

use futures::future::select;
use pd_client::RpcClient;
use resource_control::BackgroundLimits;
use runtime::{Shutdown, Timer};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until `stop`. The last settings stay while PD is unavailable, which the heartbeats log.
pub(crate) async fn follow(pd: RpcClient, limits: BackgroundLimits, timer: Timer, stop: Shutdown) {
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
