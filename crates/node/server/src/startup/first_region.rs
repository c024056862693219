//! Waits for the initial split of the region that [`Node::identity`](crate::Node::identity)
//! returns.
//!
//! A new cluster starts with one region that covers all keys. PD splits it at the keyspace
//! boundaries after its first heartbeat, and requests with the old epoch are then rejected. A
//! program that starts a node with an embedded PD and uses the region of its identity would hit
//! this within milliseconds, so startup waits for the split.

use std::time::Duration;

use data_dir::Identity;
use pd_client::{PdClient, RegionWithLeader};
use runtime::Timer;

use crate::Result;

/// How long startup waits for the split.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Polling interval. A split takes a few disk writes.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Waits until the region of `identity` has been split, if a split is due, and updates `identity`
/// to the first resulting region.
pub(super) async fn wait_for_split(
    identity: &mut Identity,
    pd_server: &pd_group::Server,
    pd: &dyn PdClient,
    timer: &Timer,
) -> Result<()> {
    if identity.region.get_id() == 0 || !pd_server.needs_split(&identity.region) {
        return Ok(());
    }
    let start = identity.region.get_start_key().to_vec();
    let split = async {
        loop {
            let first = pd.get_region(start.clone()).await?;
            if let Some(RegionWithLeader {
                region,
                leader: Some(leader),
                ..
            }) = first
                && !pd_server.needs_split(&region)
            {
                return Result::Ok((region, leader));
            }
            timer.sleep(POLL_INTERVAL).await;
        }
    };
    match timer.timeout(SPLIT_TIMEOUT, split).await {
        Ok(found) => {
            let (region, leader) = found?;
            if leader.get_store_id() == identity.store_id {
                (identity.region, identity.peer) = (region, leader);
            }
        }
        Err(_) => tracing::warn!(
            region_id = identity.region.get_id(),
            limit = ?SPLIT_TIMEOUT,
            "timed out waiting for the split at the keyspace boundaries"
        ),
    }
    Ok(())
}
