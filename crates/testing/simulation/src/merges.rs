//! Region merges during a run: those of PD's merge checker, and those that race with other changes.

use kvproto::raft_serverpb::PeerState;
use raftstore::states;
use serde_json::json;

use crate::cluster::Cluster;
use crate::faults::{self, any_region, attempt};

/// Lets PD merge small regions soon after their split, or turns that off.
pub(crate) async fn set_checker(cluster: &Cluster, is_on: bool) {
    let is_on = is_on && !cluster.sizes.has_tikv_store;

    let settings = json!({
        "max-merge-region-size": u64::from(is_on),
        "max-merge-region-keys": 25,
        "split-merge-interval": "1s",
    });
    cluster.pd.configure(settings).await;
}

/// Merges a random region into a neighbour. With `races`, the target may be split meanwhile.
pub(crate) async fn merge(cluster: &Cluster, races: bool) {
    if cluster.sizes.has_tikv_store {
        return;
    }

    let Some((source, store, ctx)) = any_region(cluster) else {
        return;
    };
    let routes = cluster.pd.routes();
    let place = routes.iter().position(|it| it.region == source.region);
    let place = place.map(|it| it + cluster.rng.below(2) as usize * 2);
    let Some(target) = place.and_then(|it| routes.get(it.checked_sub(1)?)) else {
        return;
    };
    let what = format!(
        "merge region {} into {}",
        source.region.get_id(),
        target.region.get_id()
    );
    let prepared = store
        .storage
        .engine()
        .merge_region(ctx, target.region.clone());
    drop(store);
    let split = async {
        if races && cluster.rng.chance(1, 3) {
            cluster.random_delay(20_000).await;
            faults::split_inside(cluster, target).await;
        }
    };
    futures::join!(attempt(cluster, what, prepared), split);
}

/// Returns a merge that some store has prepared, and has neither committed nor rolled back.
pub(crate) fn unfinished(cluster: &Cluster) -> Option<String> {
    cluster.stores().into_iter().find_map(|store_id| {
        let states = states::region_states(&cluster.disk(store_id)).unwrap();
        let source = states
            .iter()
            .find(|it| it.get_state() == PeerState::Merging)?;
        Some(format!(
            "store {store_id} has an unfinished merge: {source:?}"
        ))
    })
}

/// Counts the merged regions, for the coverage of a campaign.
pub(crate) fn count(cluster: &Cluster) {
    for store_id in cluster.stores() {
        let states = states::region_states(&cluster.disk(store_id)).unwrap();
        for _ in states.iter().filter(|it| it.has_merge_state()) {
            cluster.count("replica merged");
        }
    }
}
