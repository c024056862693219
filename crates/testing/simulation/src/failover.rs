//! Checks that hibernated regions soon elect a new leader after their leader's store crashes.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{Cluster, STORES};

/// Regions hibernate after this long without a request.
const IDLE: Duration = Duration::from_secs(5);
/// Deadline for a new leader, which allows for the first candidate to lose its election.
const SOON: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Lets all regions hibernate, then crashes the store with the most leaders.
pub(crate) async fn check(cluster: &Arc<Cluster>) {
    if (1..=STORES).any(|store_id| cluster.lacks_liveness(store_id)) {
        return;
    }
    cluster.runtime.timer.sleep(IDLE).await;
    cluster.count("leader of hibernated regions crashed");
    crash_busiest(cluster, SOON).await;
}

/// Crashes the store with the most leaders, checks that their regions have new ones after `soon`,
/// and restarts the store.
pub(crate) async fn crash_busiest(cluster: &Arc<Cluster>, soon: Duration) {
    let leads = |store_id: u64, region_id: u64| {
        let store = cluster.running(store_id);
        store.is_some_and(|it| it.storage.engine().leading(region_id).is_some())
    };
    let regions: Vec<_> = cluster.pd.routes();
    let regions: Vec<_> = regions.iter().map(|route| route.region.get_id()).collect();
    let led = |store_id: &u64| regions.iter().filter(|id| leads(*store_id, **id)).count();
    let Some(dying) = (1..=STORES).max_by_key(led) else {
        return;
    };
    let orphans = regions.iter().filter(|id| leads(dying, **id));
    let orphans: Vec<_> = orphans.copied().collect();
    cluster.log_event(format!(
        "store {dying} crashes as the leader of {orphans:?}"
    ));
    let soon = soon + cluster.extra_support(dying);
    let last_term = |region_id: &u64| cluster.network.elections.lock().last_won(*region_id);
    let terms: Vec<_> = orphans.iter().map(last_term).collect();
    let (clock, timer) = (&cluster.runtime.clock, &cluster.runtime.timer);
    cluster.crash(dying);
    timer.sleep(soon).await;
    for (region_id, term) in orphans.into_iter().zip(terms) {
        // PD may be transferring the new leader, which takes another election.
        let was_elected = last_term(&region_id) > term;
        let end = clock.now() + if was_elected { soon } else { Duration::ZERO };
        while !(1..=STORES).any(|store_id| leads(store_id, region_id)) {
            if clock.now() >= end {
                cluster.log_regions().await;
                panic!("region {region_id} has no leader {soon:?} after store {dying} crashed");
            }
            timer.sleep(POLL_INTERVAL).await;
        }
    }
    cluster.start(dying);
}
