//! Random faults: crashes, network partitions, message loss, and the admin operations that PD and
//! operators request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv::Engine as _;
use kvproto::eraftpb::ConfChangeType;
use kvproto::kvrpcpb::Context;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use txn_types::Key;

use crate::all_slow;
use crate::cluster::{Cluster, Disk, Running, STORES, peer};
use crate::merges;
use crate::pd_cluster::Route;
use crate::targeted_faults;

/// Minimum and maximum number of replicas of a region.
const REPLICAS: [usize; 2] = [3, 4];

/// Name of the threads that apply committed entries asynchronously.
pub(crate) const APPLIERS: &str = "apply";

/// Injects one fault after another for `length`, then heals everything.
pub(crate) async fn inject(cluster: Arc<Cluster>, length: Duration) {
    let end = cluster.runtime.clock.now() + length;
    cluster.injecting_faults.store(true, Ordering::Relaxed);
    while cluster.runtime.clock.now() < end {
        let pause = Duration::from_millis(cluster.rng.below(400));
        cluster.runtime.timer.sleep(pause).await;
        inject_one(&cluster).await;
    }
    cluster.injecting_faults.store(false, Ordering::Relaxed);
    cluster.network.heal();
    cluster.pd.heal();
    for store_id in 1..=STORES {
        if cluster.writes_fail(store_id) {
            cluster.crash(store_id);
        }
        cluster.start(store_id);
    }
    cluster.log_event("everything is healed".to_owned());
}

/// Runs only leader transfers and splits for `length`.
pub(crate) async fn move_regions(cluster: Arc<Cluster>, length: Duration) {
    let end = cluster.runtime.clock.now() + length;
    while cluster.runtime.clock.now() < end {
        let pause = Duration::from_millis(cluster.rng.below(200));
        cluster.runtime.timer.sleep(pause).await;
        match cluster.rng.below(8) {
            0..2 => split(&cluster).await,
            2..4 => merges::merge(&cluster, false).await,
            _ => transfer(&cluster).await,
        }
    }
}

async fn inject_one(cluster: &Arc<Cluster>) {
    if cluster.rng.chance(1, 3) {
        // The merge runs beside the next faults.
        let merging = cluster.clone();
        let merge = async move { merges::merge(&merging, true).await };
        drop(cluster.runtime.spawner.spawn(merge));
    }
    let store_id = 1 + cluster.rng.below(STORES);
    match cluster.rng.below(100) {
        0..10 => {
            cluster.log_event(format!("store {store_id} crashes"));
            cluster.crash(store_id);
        }
        10..12 => stop_gracefully(cluster, store_id).await,
        12..13 => restart_everything(cluster),
        13..14 => drop(
            cluster
                .runtime
                .spawner
                .spawn(replace_pd_member(cluster.clone())),
        ),
        14..16 => {
            let length = Duration::from_millis(cluster.rng.below(3_000));
            let filled = cluster.clone();
            let fill = async move { filled.fill_disks(store_id, length).await };
            drop(cluster.runtime.spawner.spawn(fill));
        }
        16..40 => {
            cluster.log_event(format!("store {store_id} starts"));
            cluster.start(store_id);
        }
        40..45 => {
            cluster.log_event(format!("store {store_id} is partitioned"));
            cluster.count("store partitioned");
            partition(cluster, store_id);
        }
        45..46 => {
            let other = 1 + cluster.rng.below(STORES);
            cluster.log_event(format!(
                "Raft messages from store {store_id} to {other} are lost"
            ));
            cluster.count("link partitioned for Raft only");
            cluster
                .network
                .raft_partitioned
                .lock()
                .insert((store_id, other));
        }
        46..50 => {
            let other = 1 + cluster.rng.below(STORES);
            cluster.log_event(format!("link from store {store_id} to {other} is down"));
            cluster.count("link partitioned");
            cluster.network.partitioned.lock().insert((store_id, other));
        }
        50..60 => {
            let network = &cluster.network;
            network.heal();
            let (losses, delay) = (cluster.rng.below(60), 1 + cluster.rng.below(60));
            network.losses.store(losses, Ordering::Relaxed);
            network.delay_ms.store(delay, Ordering::Relaxed);
            let event = format!("all links are up, loss {losses} per 1000, delay {delay} ms");
            cluster.log_event(event);
        }
        60..64 => {
            let what = cluster.pd.inject_fault();
            cluster.log_event(format!("a PD member {what}"));
            cluster.count("PD fault injected");
        }
        64..68 => cluster.pd.heal(),
        68..69 => {
            let length = Duration::from_millis(cluster.rng.below(6_000));
            let slowness = all_slow::inject(cluster.clone(), length);
            drop(cluster.runtime.spawner.spawn(slowness));
        }
        69..74 => {
            let length = Duration::from_millis(cluster.rng.below(4_000));
            cluster.log_event(format!("store {store_id} is paused for {length:?}"));
            cluster.count("store paused");
            let paused = cluster.clone();
            let pause = async move { paused.pause(store_id, length).await };
            drop(cluster.runtime.spawner.spawn(pause));
        }
        74..76 => {
            let threads = [APPLIERS, "raftstore", "log-writer", "log-"];
            let threads = threads[cluster.rng.below(4) as usize];
            let length = Duration::from_millis(cluster.rng.below(4_000));
            let hung = cluster.clone();
            let hang = async move { hung.hang(store_id, threads, length).await };
            drop(cluster.runtime.spawner.spawn(hang));
        }
        76..77 => {
            let hours = cluster.rng.below(3) as i64 - 1;
            cluster.log_event(format!("the clock of store {store_id} jumps {hours} h"));
            cluster.jump_wall_clock(store_id, hours * 3_600_000_000_000);
        }
        77..79 => {
            let disk = match cluster.rng.chance(1, 2) {
                true => Disk::Data,
                false => Disk::Log,
            };
            cluster.log_event(format!("store {store_id} cannot write: {disk:?}"));
            cluster.count("disk write failed");
            cluster.fail_writes(store_id, disk);
        }
        79..82 => targeted_faults::forgetful_voter(cluster).await,
        82..87 => split(cluster).await,
        87..92 => transfer(cluster).await,
        _ => conf_change(cluster).await,
    }
}

/// Stops a store gracefully: it transfers its leaders first.
pub(crate) async fn stop_gracefully(cluster: &Cluster, store_id: u64) {
    let Some(store) = cluster.running(store_id) else {
        return;
    };
    let leaving = store.storage.engine().transfer_all_leaders();
    let timeout = Duration::from_secs(2);
    if let Ok(regions) = cluster.runtime.timer.timeout(timeout, leaving).await {
        cluster.log_event(format!(
            "store {store_id} stops after evicting leaders of {regions} regions"
        ));
        cluster.count("store stopped gracefully");
    }
    cluster.crash(store_id);
}

/// Partitions a store from all others, unless the fault phase is over.
pub(crate) fn partition(cluster: &Cluster, store_id: u64) {
    if cluster.injecting_faults.load(Ordering::Relaxed) {
        cluster.network.isolate(store_id);
    }
}

/// Simulates a power failure: all stores and PD members crash at once and restart.
fn restart_everything(cluster: &Arc<Cluster>) {
    cluster.log_event("all stores and PD members crash and restart".to_owned());
    cluster.count("everything restarted");
    (1..=STORES).for_each(|store_id| cluster.crash(store_id));
    cluster.pd.crash();
    (1..=STORES).for_each(|store_id| cluster.start(store_id));
    cluster.pd.heal();
}

/// Replaces a PD member while other faults continue.
async fn replace_pd_member(cluster: Arc<Cluster>) {
    if let Some((gone, new)) = cluster.pd.replace_member().await {
        cluster.log_event(format!("PD member {new} has replaced {gone}"));
        cluster.count("PD member replaced");
    }
}

/// Returns a random region, its leader's store and a request context for it.
pub(crate) fn any_region(cluster: &Cluster) -> Option<(Route, Arc<Running>, Context)> {
    let mut routes = cluster.pd.routes();
    if routes.is_empty() {
        return None;
    }
    let route = routes.swap_remove(cluster.rng.below(routes.len() as u64) as usize);
    let store = cluster.running(route.leader.get_store_id())?;
    let ctx = route.context();
    Some((route, store, ctx))
}

/// Awaits an admin operation with a timeout and logs the outcome. Failure is allowed.
pub(crate) async fn attempt<T>(
    cluster: &Cluster,
    what: String,
    done: impl Future<Output = kv::Result<T>>,
) {
    let timeout = Duration::from_secs(1);
    let outcome = cluster.runtime.timer.timeout(timeout, done).await;
    let outcome = match outcome {
        Ok(Ok(_)) => "done".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response".to_owned(),
    };
    cluster.log_event(format!("{what}: {outcome}"));
}

pub(crate) async fn split(cluster: &Cluster) {
    if let Some((route, ..)) = any_region(cluster) {
        split_at(cluster, &route, vec![b'a' + cluster.rng.below(26) as u8]).await;
    }
}

/// Splits a region at the first letter after its start key.
pub(crate) async fn split_inside(cluster: &Cluster, route: &Route) {
    let mut letters = (b'a'..=b'z').map(|it| vec![it]);
    if let Some(key) = letters.find(|key| **key > *route.region.get_start_key()) {
        split_at(cluster, route, key).await;
    }
}

async fn split_at(cluster: &Cluster, route: &Route, key: Vec<u8>) {
    if let Some(store) = cluster.running(route.leader.get_store_id()) {
        let what = format!("split region {} at {key:?}", route.region.get_id());
        let engine = store.storage.engine();
        let split = engine.split_region(route.context(), vec![Key::from_encoded(key)]);
        attempt(cluster, what, split).await;
    }
}

async fn transfer(cluster: &Cluster) {
    let Some((route, store, _)) = any_region(cluster) else {
        return;
    };
    let peers = route.region.get_peers();
    let target = &peers[cluster.rng.below(peers.len() as u64) as usize];
    let region_id = route.region.get_id();
    let what = format!(
        "transfer the leader of region {region_id} to store {}",
        target.get_store_id()
    );
    cluster.count("leader transfer requested");
    let engine = store.storage.engine();
    attempt(
        cluster,
        what,
        engine.transfer_leader(region_id, target.get_id()),
    )
    .await;
}

async fn conf_change(cluster: &Cluster) {
    let Some((route, store, ctx)) = any_region(cluster) else {
        return;
    };
    let mut request = AdminRequest::default();
    request.set_cmd_type(AdminCmdType::ChangePeer);
    let Some((kind, peer)) = pick_conf_change(cluster, &route.region, route.leader.get_id()).await
    else {
        return;
    };
    let what = format!(
        "{kind:?} on store {} in region {}",
        peer.get_store_id(),
        route.region.get_id()
    );
    request.mut_change_peer().set_change_type(kind);
    request.mut_change_peer().set_peer(peer);
    cluster.count("conf change requested");
    attempt(
        cluster,
        what,
        store.storage.engine().administer(ctx, request),
    )
    .await;
}

async fn pick_conf_change(
    cluster: &Cluster,
    region: &Region,
    leader: u64,
) -> Option<(ConfChangeType, kvproto::metapb::Peer)> {
    let peers = region.get_peers();
    if peers.len() > REPLICAS[0] {
        let others: Vec<_> = peers.iter().filter(|it| it.get_id() != leader).collect();
        let gone = others[cluster.rng.below(others.len() as u64) as usize];
        return Some((ConfChangeType::RemoveNode, gone.clone()));
    }
    let has = |store_id: &u64| peers.iter().any(|peer| peer.get_store_id() == *store_id);
    let free: Vec<u64> = (1..=STORES).filter(|store_id| !has(store_id)).collect();
    let store_id = free[cluster.rng.below(free.len() as u64) as usize];
    debug_assert!(peers.len() < REPLICAS[1]);
    let id = cluster.pd.id().await?;
    Some((ConfChangeType::AddNode, peer(id, store_id)))
}
