//! Checks that leases and failover work without tuning when every message takes 150 ms.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftstore::members;

use crate::cluster::{Cluster, STORES};
use crate::failover;
use crate::pd_cluster::Route;

const ONE_WAY_MS: u64 = 150;
/// The stores measure the links within this time, and leaders that they have lost are replaced.
const ADAPTED: Duration = Duration::from_secs(6);
/// A new replica has its snapshot, and its store has support, within this time.
const FIRST_RESPONSE: Duration = Duration::from_secs(3);
/// Deadline for a new leader.
const ELECTED: Duration = Duration::from_secs(6);
/// Support is sampled this many times.
const SAMPLES: usize = 40;

/// Runs the check in some of the runs in which all stores use liveness.
pub(crate) async fn check(cluster: &Arc<Cluster>) {
    if (1..=STORES).any(|it| cluster.lacks_liveness(it)) || !cluster.rng.chance(1, 6) {
        return;
    }
    cluster.log_event(format!("all links take {ONE_WAY_MS} ms"));
    cluster.count("leader crashed on long links");
    let (network, timer) = (&cluster.network, &cluster.runtime.timer);
    network.base_delay_ms.store(ONE_WAY_MS, Ordering::Relaxed);
    timer.sleep(ADAPTED - FIRST_RESPONSE).await;
    // PD goes on adding replicas, and stores that only now share a region have no support yet.
    let routes = cluster.pd.routes();
    let share_a_region = |stores: [u64; 2]| {
        let has = |it: &Route, id| members::on_store(&it.region, id).is_some();
        routes.iter().any(|it| stores.iter().all(|id| has(it, *id)))
    };
    timer.sleep(FIRST_RESPONSE).await;
    for _ in 0..SAMPLES {
        timer.sleep(Duration::from_millis(50)).await;
        for liveness in (1..=STORES).filter_map(|it| cluster.liveness(it)) {
            let (store_id, mut missing) = (liveness.store_id(), liveness.missing_supporters());
            missing.retain(|other| share_a_region([store_id, *other]));
            assert!(
                missing.is_empty(),
                "store {store_id} lacks the support of {missing:?}"
            );
        }
    }
    failover::crash_busiest(cluster, ELECTED).await;
    network.heal();
}
