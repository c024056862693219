//! Splits a region while its leader's apply threads are stalled. The followers create the new
//! region first and may elect another leader for it; [`leases`](crate::leases) checks that the two
//! leases do not overlap.

use std::time::Duration;

use kv::Engine as _;
use test_tools::requests;
use txn_types::Key;

use crate::client::Client;
use crate::faults::{APPLIERS, any_region};

/// Long enough for an election.
const HANG: Duration = Duration::from_secs(3);

/// Time for the stalled write to be committed.
const WRITTEN: Duration = Duration::from_millis(100);

/// Runs the scenario on one region, in a third of the runs.
pub(crate) async fn check(client: &Client) {
    let cluster = &client.cluster;
    let Some((route, store, ctx)) = any_region(cluster).filter(|_| cluster.rng.chance(1, 3)) else {
        return;
    };
    let (start, end) = (route.region.get_start_key(), route.region.get_end_key());
    let is_inside = |at: &Vec<u8>| start < at.as_slice() && (end.is_empty() || at.as_slice() < end);
    let Some(at) = (b'a'..=b'z').map(|it| vec![it]).find(is_inside) else {
        return;
    };
    let (spawner, hung) = (&cluster.runtime.spawner, cluster.clone());
    let hang = async move {
        let store_id = route.leader.get_store_id();
        hung.hang(store_id, APPLIERS, HANG).await;
    };
    let hang = spawner.spawn(hang);
    let (writer, key) = (client.clone(), at.clone());
    drop(spawner.spawn(async move {
        writer.send(&key, requests::raw_put(&key, "waits")).await;
    }));
    cluster.runtime.timer.sleep(WRITTEN).await;
    let split = store.storage.engine();
    let split = split.split_region(ctx, vec![Key::from_encoded(at)]);
    drop(spawner.spawn(split));
    cluster.count("region split while its leader is stalled");
    hang.await.expect("a simulation task failed");
}
