//! The operations that move data between regions and stores. None of them may change a read.

use std::time::Duration;

use kvproto::kvrpcpb::SplitRegionRequest;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use serde_json::json;

use super::Operation;
use crate::combined::history::Time;
use crate::combined::layout::{Api, Key, KeyMode, ROWS, Table};
use crate::combined::pd::Route;
use crate::combined::world::World;

/// Splits stop at this number of regions.
const REGIONS_MAX: usize = 20;
/// Merges stop at this number of regions.
const REGIONS_MIN: usize = 6;
/// How long a client waits for the effect of an operator. The operator itself may run longer.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(4);

pub(in crate::combined) async fn split(world: &World, rng: &mut StdRng) {
    let client = &world.client;
    client.refresh().await;
    if client.routes().len() >= REGIONS_MAX {
        return;
    }

    let key = split_key(world, rng);
    let Some(route) = client.cached_route(&client.layout.region_key(key)) else {
        return;
    };

    let mut request = SplitRegionRequest::default();
    request.mut_split_keys().push(client.layout.key(key));
    // Under API V1 the boundaries are encoded, because transactions share the regions.
    request.set_is_raw_kv(key.table.mode == KeyMode::Raw && client.layout.api != Api::V1);

    let began = world.now();
    if client.send_to_leader(&route, request).await.is_ok() {
        world.note_activity(Operation::Split, &tables_of(world, &route), began);
    }
}

/// Most splits follow the last merge, so that a store which is away misses several changes of one
/// range.
fn split_key(world: &World, rng: &mut StdRng) -> Key {
    let layout = &world.client.layout;
    let anywhere = layout.any_table(rng).key(rng.random_range(0..ROWS));

    let last_merged = world.last_merged.lock().clone();
    let Some(merged) = last_merged.filter(|_| rng.random_ratio(2, 3)) else {
        return anywhere;
    };

    let keys = layout
        .tables()
        .into_iter()
        .flat_map(|table| table.all_rows().keys());
    keys.filter(|key| merged.contains(&layout.region_key(*key)))
        .choose(rng)
        .unwrap_or(anywhere)
}

pub(super) async fn merge(world: &World, rng: &mut StdRng) {
    world.client.refresh().await;
    let routes = world.client.routes();
    if routes.len() <= REGIONS_MIN {
        return;
    }

    let left = rng.random_range(0..routes.len() - 1);
    let (source, target) = match rng.random() {
        true => (&routes[left], &routes[left + 1]),
        false => (&routes[left + 1], &routes[left]),
    };
    let operator = json!({
        "name": "merge-region",
        "source_region_id": source.region.id,
        "target_region_id": target.region.id,
    });

    let is_gone = |now: Option<&Route>| now.is_none();
    if run_operator(world, Operation::Merge, source, &operator, is_gone).await {
        *world.last_merged.lock() = Some(source.clone());
    }
}

/// Moves a replica to a store that has none. Without such a store it removes a replica, which PD
/// then adds again.
pub(super) async fn move_replica(world: &World, rng: &mut StdRng) {
    world.client.refresh().await;
    let routes = world.client.routes();
    let Some(route) = routes.choose(rng) else {
        return;
    };

    let peers = route.region.get_peers();
    let stores = world.client.stores();
    let has_no_peer = |store_id: &&u64| peers.iter().all(|peer| peer.store_id != **store_id);
    let spare_store = stores.keys().filter(has_no_peer).choose(rng);

    let (peer, operator) = if world.profile.servers > peers.len().max(3) {
        let Some((peer, spare_store)) = peers.choose(rng).zip(spare_store) else {
            return;
        };
        let operator = json!({
            "name": "transfer-peer",
            "region_id": route.region.id,
            "from_store_id": peer.store_id,
            "to_store_id": spare_store,
        });
        (peer, operator)
    } else {
        // The removal of another store's replica would leave a quorum that needs the victim's.
        let Some(peer) = peers.iter().find(|peer| world.is_victim(peer.store_id)) else {
            return;
        };
        let operator = json!({
            "name": "remove-peer",
            "region_id": route.region.id,
            "store_id": peer.store_id,
        });
        (peer, operator)
    };

    let has_left = |now: Option<&Route>| {
        now.is_some_and(|now| {
            now.region
                .get_peers()
                .iter()
                .all(|other| other.id != peer.id)
        })
    };
    run_operator(world, Operation::MoveReplica, route, &operator, has_left).await;
}

pub(super) async fn transfer_leader(world: &World, rng: &mut StdRng) {
    let routes = world.client.routes();
    let Some(route) = routes.choose(rng) else {
        return;
    };
    let peers = route.region.get_peers().iter();
    let Some(follower) = peers.filter(|peer| peer.id != route.leader.id).choose(rng) else {
        return;
    };

    let operator = json!({
        "name": "transfer-leader",
        "region_id": route.region.id,
        "to_store_id": follower.store_id,
    });
    let leads = |now: Option<&Route>| now.is_some_and(|now| now.leader.id == follower.id);
    run_operator(world, Operation::TransferLeader, route, &operator, leads).await;
}

/// Starts an operator, and waits until `is_done` accepts what PD knows of its region. Returns
/// whether that has happened in time.
async fn run_operator(
    world: &World,
    operation: Operation,
    route: &Route,
    operator: &serde_json::Value,
    is_done: impl Fn(Option<&Route>) -> bool,
) -> bool {
    let began: Time = world.now();
    if !world.client.pd.add_operator(operator).await {
        return false;
    }

    while world.now() < began + OPERATOR_TIMEOUT {
        world.client.back_off().await;
        let routes = world.client.routes();
        if is_done(routes.iter().find(|now| now.region.id == route.region.id)) {
            world.note_activity(operation, &tables_of(world, route), began);
            return true;
        }
    }
    false
}

/// Returns the tables that have rows in a region.
fn tables_of(world: &World, route: &Route) -> Vec<Table> {
    let layout = &world.client.layout;
    let has_rows = |table: &Table| {
        let mut keys = table.all_rows().keys();
        keys.any(|key| route.contains(&layout.region_key(key)))
    };
    layout.tables().into_iter().filter(has_rows).collect()
}
