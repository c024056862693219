//! Asks PD about the replicas that have long been without a leader.
//!
//! A replica that was removed while its store was down blocks its range until it learns of that.
//! The peers that it knows cannot tell it if their stores are gone.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use pd_client::PdClient;
use runtime::{Runtime, Shutdown};

use crate::node_engine::NodeEngine;

const INTERVAL: Duration = Duration::from_secs(5);

/// Responds to the stale peer checks of the store's replicas until `stop`.
pub(crate) fn start(
    regions: &impl NodeEngine,
    pd: Arc<dyn PdClient>,
    runtime: &Runtime,
    stop: Shutdown,
) {
    let Some(engine) = regions.raft_engine() else {
        return;
    };
    let meta = Arc::clone(engine.meta());
    let inbox = engine.inbox();
    let timer = runtime.timer.clone();

    let respond = async move {
        loop {
            timer.sleep(INTERVAL).await;

            // A replica repeats its check, so a failed lookup or a full inbox needs no retry.
            for check in meta.take_stale_peer_checks() {
                if let Ok(Some(found)) = pd.get_region_by_id(check.region_id()).await
                    && let Some(response) = check.response(&found.region)
                {
                    inbox.receive(response);
                }
            }
        }
    };

    drop(runtime.spawner.spawn(async move {
        select(stop.wait(), pin!(respond)).await;
    }));
}
