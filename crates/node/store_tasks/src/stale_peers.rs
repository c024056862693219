//! Asks PD about the replicas that have long been without a leader.
//!
//! A replica that was removed while its store was down blocks its range until it learns of that.
//! The peers that it knows cannot tell it if their stores are gone.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::select;

use crate::context::StoreContext;

const INTERVAL: Duration = Duration::from_secs(5);

/// Starts to respond to the stale peer checks of the store's replicas.
pub fn start_stale_peer_checks<E: KvEngine>(store: &StoreContext<'_, E>) {
    let runtime = &store.node.runtime;
    let stop = store.node.tasks_stop();
    let pd = store.dyn_pd();
    let meta = Arc::clone(store.regions.meta());
    let inbox = store.regions.inbox();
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
