//! Checks that leases and failover work without tuning when every message takes 150 ms.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::cluster::{Cluster, STORES};
use crate::failover;

const ONE_WAY_MS: u64 = 150;
/// The stores measure the links within this time, and leaders that they have lost are replaced.
const ADAPTED: Duration = Duration::from_secs(6);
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
    timer.sleep(ADAPTED).await;
    for _ in 0..SAMPLES {
        timer.sleep(Duration::from_millis(50)).await;
        for liveness in (1..=STORES).filter_map(|it| cluster.liveness(it)) {
            let missing = liveness.missing_supporters();
            let store_id = liveness.store_id();
            assert!(
                missing.is_empty(),
                "store {store_id} lacks the support of {missing:?}"
            );
        }
    }
    failover::crash_busiest(cluster, ELECTED).await;
    network.heal();
}
