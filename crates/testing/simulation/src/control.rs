//! The control RPC from PD to the stores, over the simulated network. Requests are routed by the
//! address that PD has, and only the store with the requested id handles them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster_control::{Call, Error, Request, Response, Result, Step, StoreControl};
use futures::FutureExt as _;
use futures::future::pending;
use kvproto::metapb::Store;

use crate::cluster::Cluster;
use crate::ground_truth;

/// Maximum latency of a request or a response.
const LATENCY_MICROS_MAX: u64 = 20_000;

pub(crate) struct SimulatedControl(pub(crate) Weak<Cluster>);

impl StoreControl for SimulatedControl {
    fn call(&self, store: &Store, request: Request, timeout: Duration) -> Call<Response> {
        let (cluster, store) = (self.0.upgrade(), store.clone());
        async move {
            let cluster = cluster.ok_or_else(|| unreachable("the run has ended"))?;
            if let Request::Recover(steps) = &request {
                steps.iter().for_each(|it| observe(&cluster, &store, it));
            }
            let response = Box::pin(round_trip(&cluster, &store, request));
            let response = cluster.runtime.timer.timeout(timeout, response).await;
            response.unwrap_or_else(|_| Err(unreachable("timeout")))
        }
        .boxed()
    }
}

fn unreachable(reason: &str) -> Error {
    Error::Unreachable(reason.to_owned())
}

async fn round_trip(cluster: &Arc<Cluster>, to: &Store, request: Request) -> Result<Response> {
    cluster.random_delay(LATENCY_MICROS_MAX).await;
    let listener = cluster.listener(to.get_address());
    let (store_id, store) = listener.ok_or_else(|| unreachable("connection refused"))?;
    if cluster
        .network
        .control_partitioned
        .lock()
        .contains(&store_id)
    {
        return pending().await;
    }
    if store_id != to.get_id() {
        cluster.count("control request reached another store");
        return Err(Error::Rejected(format!(
            "store {store_id} has this address"
        )));
    }
    store.until_resumed(cluster).await;
    let request = serde_json::from_slice(&serde_json::to_vec(&request).unwrap()).unwrap();
    let response = store.runtime.spawner.spawn((store.control)(request)).await;
    let response = response.expect("a control handler failed");
    if !store.incarnation.is_alive() {
        return Err(unreachable("connection reset"));
    }
    cluster.random_delay(LATENCY_MICROS_MAX).await;
    let response = serde_json::to_vec(&response.map_err(Error::Rejected)?).unwrap();
    Ok(serde_json::from_slice(&response).unwrap())
}

/// Logs a step of an unsafe recovery, and checks that the ids of its new regions are unused.
fn observe(cluster: &Cluster, to: &Store, step: &Step) {
    let store_id = to.get_id();
    let Step::Rebuild { source, regions } = step else {
        cluster.count(match step {
            Step::Fence(_) => "replica fenced",
            Step::ApplyLog(_) => "log of a fenced replica applied",
            _ => "superseded replica destroyed",
        });
        return cluster.log_event(format!("recovery step for store {store_id}: {step:?}"));
    };
    cluster.count(match source {
        Some(_) => "region rebuilt from a replica",
        None => "empty region created",
    });
    ground_truth::record_ids(cluster);
    for region in regions.iter().map(|it| &it.0) {
        let (region_id, range) = (region.get_id(), ground_truth::range(region));
        cluster.log_event(format!(
            "store {store_id} is to create region {region_id} {range} from {source:?}"
        ));
        for (id, owner) in ground_truth::ids_of(region) {
            let is_new = cluster.used_ids.lock().insert(id, owner).is_none();
            assert!(is_new, "the recovery reuses id {id} in region {region_id}");
        }
    }
}
