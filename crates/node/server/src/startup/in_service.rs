//! The last stage of a start: the store serves, and waits for what its first clients expect.

use std::sync::Arc;
use std::time::Duration;

use cluster_control::GrpcControl;
use data_dir::Identity;
use engine_rocks::RocksEngine;
use futures::FutureExt as _;
use futures::future::join;
use store_tasks::{NodeContext, ShutdownPhase, StoreContext};

use super::Startup;
use super::cluster::Pd;
use super::first_region::wait_for_split;
use crate::Result;
use crate::status::Readiness;

/// How long startup waits for the embedded PD to join the group. It goes on trying afterwards.
const JOIN_MAX: Duration = Duration::from_secs(10);

/// Waits for the first split of a new cluster. Returns the identity of the store with its first
/// region after that.
pub(super) async fn wait_for_first_region(
    store: &StoreContext<'_, RocksEngine>,
    pd: &Pd,
) -> Result<Identity> {
    let timer = &store.node.runtime.timer;
    let mut identity = store.identity.clone();

    if let Some(pd_server) = &pd.embedded {
        wait_for_split(&mut identity, pd_server, &pd.client, timer).await?;
    }
    Ok(identity)
}

/// Records the store as part of its cluster, and lets `/ready` ask the other servers.
pub(super) async fn enter_service(
    startup: &Startup<'_>,
    store: &StoreContext<'_, RocksEngine>,
    pd: &Pd,
) {
    let node = store.node;
    let identity = &store.identity;
    keep_cluster_file_current(node, identity.store_id, pd);

    if let Some(server) = &pd.embedded {
        let joined = node
            .runtime
            .timer
            .timeout(JOIN_MAX, server.join_if_wanted());
        if joined.await.is_err() {
            tracing::warn!(limit = ?JOIN_MAX, "the embedded PD has not joined the group yet");
        }
    }

    let env = startup.threads.env();
    let control = GrpcControl::new(identity.cluster_id, node.security.clone(), &env);
    let readiness = Readiness::new(
        identity.store_id,
        store.regions.clone(),
        store.dyn_pd(),
        control,
        node.runtime.clone(),
    );
    *startup.state.standing.lock() = Some(Arc::new(readiness));
}

fn keep_cluster_file_current(node: &NodeContext, store_id: u64, pd: &Pd) {
    let file = node.cluster_file.clone();
    let generations = file.generations.clone();
    let timer = &node.runtime.timer;
    file.save(&pd.client);

    let advance_generation = Arc::clone(&generations).keep_advancing(
        store_id,
        pd.client.clone(),
        pd.location(),
        timer.clone(),
    );
    let follow_pd = file.keep_current(pd.client.clone(), timer.clone());
    let updates = join(advance_generation, follow_pd).map(drop);
    let task = node.spawn_on_data_dir("cluster-file", updates);

    node.shutdown.on(ShutdownPhase::LeaveDataDir, async move {
        let _ = task.await;
        generations.save_reports();
    });
}
