//! A consumer of a change feed that needs longer to deliver the resolved timestamps of a round than
//! the interval between two rounds. The rounds must not starve its new subscriptions.

use std::time::Duration;

use change_feed::{Event, Gaps, KeyKinds, Limits, Request};
use cluster_control::feeds::FeedKind;
use txn_types::KeyRange;

use crate::cluster::Cluster;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const ROUND_DELIVERY: Duration = Duration::from_millis(600);

/// All subscriptions together start in a fifth of [`ROUND_INTERVAL`].
const SUBSCRIPTIONS: usize = 50;
const STEP_DELIVERY: Duration = Duration::from_millis(2);

/// The first subscription begins a round at once. Another may pass while the leader has no lease.
const ROUNDS_MAX: usize = 2;

/// Subscribes many times to one region. It checks nothing if that region's route is stale.
pub(crate) async fn subscribe(cluster: &Cluster) {
    // No workload writes these keys.
    let range = KeyRange {
        start: b"~a".to_vec(),
        end: b"~b".to_vec(),
    };
    let Some(route) = cluster.pd.route(&range.start, &cluster.rng) else {
        return;
    };
    let Some(store) = cluster.running(route.leader.get_store_id()) else {
        return;
    };

    let feeds = store.feeds.as_ref().expect("the scenario has change feeds");
    let hub = &feeds.hub;
    hub.set_limits(Limits {
        memory_bytes: 64 << 20,
        round_interval: ROUND_INTERVAL,
    });

    let request = Request {
        region_id: route.region.get_id(),
        version: route.region.get_region_epoch().get_version(),
        range,
        checkpoint: cluster.pd.timestamp().await,
        until: txn_types::TimeStamp::max(),
        kinds: KeyKinds::Transactional,
    };
    let name = "slow consumer".to_owned();
    let mut subscriber = hub.subscriber(FeedKind::ChangeFeed, name, Gaps::Ignored, Duration::ZERO);
    for _ in 0..SUBSCRIPTIONS {
        subscriber.subscribe(request.clone());
    }

    let mut initialized = 0;
    let mut rounds = 0;
    while initialized < SUBSCRIPTIONS {
        subscriber.ready().await;

        let mut ends_round = false;
        for (_, event) in subscriber.step() {
            match event {
                Event::Initialized => initialized += 1,
                Event::Resolved(_) => ends_round = true,
                Event::Ended(_) => return,
                _ => {}
            }
        }
        cluster.runtime.timer.sleep(STEP_DELIVERY).await;

        if ends_round {
            rounds += 1;
            assert!(
                rounds <= ROUNDS_MAX,
                "only {initialized} subscriptions have started in {rounds} rounds"
            );
            cluster.runtime.timer.sleep(ROUND_DELIVERY).await;
        }
    }

    cluster.count("slow consumer subscribed");
}
