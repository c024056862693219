//! The ids and timestamps that this store has seen, which a restored PD must not repeat.

use std::sync::Arc;

use cluster_control::floors::{PATH, TSO_LAG_MAX_MS};
use cluster_control::{Floors, rpc};
use data_dir::highest_id;
use engine_traits::KvEngine;
use futures::FutureExt as _;
use pd_group::Host as _;
use runtime::{Clock, Runtime};

use super::{FeatureContext, Services};
use crate::Result;
use crate::status::NodeState;

/// Raises the timestamp floor above the data, unless the clock is. It blocks on disk IO.
pub(crate) async fn cover_stored_timestamps(node: &NodeState, clock: &Clock) {
    let file = &node.cluster_file;
    if !file.is_tso_ahead(clock) {
        return;
    }

    // Anything later has not come from PD, which must not follow a client.
    let known_ms = file.floors().tso_ms;
    let issued_max_ms = known_ms.saturating_add(TSO_LAG_MAX_MS);

    match node.stored_timestamps.scan(known_ms).await {
        Ok(scanned) => file.raise_tso(scanned.floor_ms.min(issued_max_ms)),
        // A store with a corrupt file must still start, so that it heals.
        Err(error) => tracing::warn!(%error, "failed to find the newest stored timestamp"),
    }
}

/// Serves the floors, for which a starting PD asks.
pub(super) fn start(context: &FeatureContext<'_>, services: &mut Services) {
    let engine = context.store.regions.kv_engine().clone();
    let state = context.state.clone();
    let runtime = context.store.node.runtime.clone();

    services.add(move || service(engine.clone(), state.clone(), runtime.clone()));
}

fn service<E: KvEngine>(engine: E, node: Arc<NodeState>, runtime: Runtime) -> grpcio::Service {
    rpc::service(PATH, move |()| {
        let search = find(engine.clone(), Arc::clone(&node), runtime.clock.clone());
        let thread = runtime.spawner.spawn_dedicated("floors", search);

        let response = async move {
            let floors = thread.await.map_err(|error| error.to_string())?;
            floors.map_err(|error| error.to_string())
        };
        response.boxed()
    })
}

async fn find(engine: impl KvEngine, node: Arc<NodeState>, clock: Clock) -> Result<Floors> {
    cover_stored_timestamps(&node, &clock).await;

    // A region may be newer than PD's last probe.
    let mut floors = node.cluster_file.floors();
    floors.id = floors.id.max(highest_id(&engine)?.saturating_add(1));
    Ok(floors)
}
