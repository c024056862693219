//! Checks that a partitioned leader soon fails its clients' requests, including writes in flight.

use std::time::Duration;

use test_tools::requests;

use crate::all_slow;
use crate::client::{Client, Reply};
use crate::cluster::STORES;

const SOON: Duration = Duration::from_millis(1_500);
const KEY: &[u8] = b"m/cut";

/// Runs the check on one region, in a third of the runs in which all stores use liveness.
pub(crate) async fn check(client: &Client) {
    let cluster = &client.cluster;
    if (1..=STORES).any(|store_id| cluster.lacks_liveness(store_id)) || !cluster.rng.chance(1, 3) {
        return;
    }

    // A store that was paused lately blames itself for the missing support.
    all_slow::until_forgotten(cluster).await;

    let Some(route) = cluster.pd.route(KEY, &cluster.rng) else {
        return;
    };
    let store_id = route.leader.get_store_id();
    cluster.log_event(format!("store {store_id} is partitioned during a write"));
    cluster.count("leader partitioned during a write");
    let soon = SOON + cluster.extra_support(store_id);
    cluster.network.isolate(store_id);
    let twice = async {
        // The second write arrives after the store has detected the partition.
        for _ in 0..2 {
            let written = client.send_to(route.context(), requests::raw_put(KEY, "cut"));
            match written.await {
                Reply::Lost => return false,
                Reply::Response(result) => cluster.log_event(format!("the write gets {result:?}")),
                Reply::Unreachable => {}
            }
        }
        true
    };
    let responded = cluster.runtime.timer.timeout(soon, twice).await;
    if !responded.unwrap_or(false) {
        let missing = cluster.liveness(store_id).map(|it| it.missing_supporters());
        cluster.log_event(format!("store {store_id} lacks the support of {missing:?}"));
        cluster.log_regions().await;
        panic!("store {store_id} still blocks a client {soon:?} after it was partitioned");
    }
    cluster.network.heal();
}
