//! Damages one replica, which the cluster must replace, and runs the consistency check.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api_version::ApiV1;
use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine, Peekable as _, WriteBatch as _, WriteOptions};
use gc::{Horizon, hash_live_data};
use raftstore::{ConsistencyReport, RegionHasher, states};

use crate::cluster::Cluster;
use crate::pd_cluster::Route;

const PAUSE: Duration = Duration::from_millis(200);
/// The running operators of a healthy cluster end within this time.
const OPERATORS_END: Duration = Duration::from_secs(4);

/// Returns the hasher of the simulated stores. Their safe points are far below any horizon.
pub(crate) fn hasher() -> RegionHasher<<MemEngine as KvEngine>::Snapshot> {
    Arc::new(|view, region, context| {
        let range = (region.get_start_key(), region.get_end_key());
        let horizon = Horizon::from_bytes(context).unwrap();
        hash_live_data::<ApiV1>(view, range, horizon).map(Some)
    })
}

/// Corrupts the data of a random replica, or loses the log of its store. Returns once the replica
/// has left its region.
pub(crate) async fn damage_replica(cluster: &Arc<Cluster>) {
    let diverges = !cluster.sizes.has_tikv_store && cluster.rng.chance(1, 2);
    if diverges {
        // A snapshot would copy the divergence to other replicas.
        cluster.pd.halt_scheduling(true).await;
        cluster.runtime.timer.sleep(OPERATORS_END).await;
    }
    let mut routes = cluster.pd.routes();
    let Route { region, .. } = routes.swap_remove(cluster.rng.below(routes.len() as u64) as usize);
    let peers = region.get_peers();
    let victim = &peers[cluster.rng.below(peers.len() as u64) as usize];
    let (region_id, store_id) = (region.get_id(), victim.get_store_id());
    cluster.damaged_store.store(store_id, Ordering::Relaxed);
    let route = || cluster.pd.current_route(region.get_start_key());
    let is_member = || route().is_none_or(|it| it.region.get_peers().contains(victim));
    if diverges {
        cluster.log_event(format!("region {region_id} diverges on store {store_id}"));
        cluster.count("replica diverged");
        let engine = cluster.disk(store_id);
        let mut batch = engine.write_batch();
        batch.put(Cf::Lock, &keys::data_key(region.get_start_key()), b"stray");
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
    } else {
        persist_an_applied_entry(cluster, store_id, region_id).await;
        cluster.log_event(format!(
            "store {store_id} loses the log of region {region_id}"
        ));
        cluster.count("log lost");
        cluster.lose_log(store_id, region_id);
    }
    // After a split, the stray key is in a replica of another region.
    let stray_key = keys::data_key(region.get_start_key());
    let has_stray_key = || {
        cluster
            .disk(store_id)
            .get(Cf::Lock, &stray_key)
            .unwrap()
            .is_some()
    };
    while is_member() || (diverges && has_stray_key()) {
        let report = match route().filter(|_| diverges) {
            Some(route) => compare(cluster, &route).await,
            None => None,
        };
        cluster.runtime.timer.sleep(PAUSE).await;
        if report.is_some_and(|it| it.has_mismatch()) {
            cluster.pd.halt_scheduling(false).await;
        }
    }
}

/// A replica that has applied nothing since its split has no evidence that it ever had a log.
async fn persist_an_applied_entry(cluster: &Cluster, store_id: u64, region_id: u64) {
    let engine = cluster.disk(store_id);
    let state = || states::apply_state(&engine, region_id).unwrap();
    while state().is_some_and(|it| it.get_applied_index() == states::INIT_LOG_INDEX) {
        cluster.runtime.timer.sleep(PAUSE).await;
    }
    engine.sync_wal().unwrap();
}

/// Checks that all replicas of every region report the same hash.
pub(crate) async fn check_consistency(cluster: &Cluster) {
    if cluster.sizes.has_tikv_store {
        return;
    }
    for first in cluster.pd.routes() {
        loop {
            if let Some(route) = cluster.pd.current_route(first.region.get_start_key())
                && let Some(report) = compare(cluster, &route).await
            {
                assert!(!report.has_mismatch(), "{route:?}: {report:?}");
                if report.hashes.iter().all(|(_, hash)| hash.is_some()) {
                    break cluster.count("consistency checked");
                }
            }
            cluster.runtime.timer.sleep(PAUSE).await;
        }
    }
}

async fn compare(cluster: &Cluster, route: &Route) -> Option<ConsistencyReport> {
    let context = Horizon(cluster.pd.timestamp().await).to_bytes();
    let leader = cluster.running(route.leader.get_store_id())?;
    let engine = leader.storage.engine();
    engine
        .check_consistency(route.region.get_id(), context)
        .await
        .ok()
}
