//! Operators over the wire, with fake stores that execute the steps in heartbeat responses.

use futures::executor::block_on;
use futures::{SinkExt as _, StreamExt as _};
use grpcio::{RpcStatusCode, WriteFlags};
use kvproto::eraftpb::ConfChangeType;
use kvproto::metapb::{Peer, PeerRole, Region};
use kvproto::pdpb::{self, ErrorType, OperatorStatus};
use test_support::streams;
use txn_types::split_keys::{COUNT_MAX, KEY_BYTES_MAX};

use crate::client::eventually;
use crate::world::{World, failure, region, store};

/// Executes an operator step as a store would, without data. A repeated step is stale and is
/// ignored.
fn obey(region: &mut Region, leader: &mut Peer, step: &pdpb::RegionHeartbeatResponse) {
    if step.get_region_epoch() != region.get_region_epoch() || step.get_target_peer() != leader {
        return;
    }
    if step.has_transfer_leader() {
        *leader = step.get_transfer_leader().get_peer().clone();
        return;
    }
    if step.has_split_region() {
        let keys = step.get_split_region().get_keys();
        region.set_start_key(keys[0].clone());
        let version = region.get_region_epoch().get_version();
        region.mut_region_epoch().set_version(version + 1);
        return;
    }
    let changes = step.get_change_peer_v2().get_changes();
    let is_joint = changes.len() > 1;
    let mut count = changes.len() as u64;
    for change in changes {
        let wanted = change.get_peer();
        let peers = region.mut_peers();
        let known = peers
            .iter()
            .position(|peer| peer.get_id() == wanted.get_id());
        let role = match change.get_change_type() {
            ConfChangeType::AddNode if is_joint => PeerRole::IncomingVoter,
            ConfChangeType::AddNode => PeerRole::Voter,
            ConfChangeType::AddLearnerNode if is_joint => PeerRole::DemotingVoter,
            ConfChangeType::AddLearnerNode => PeerRole::Learner,
            ConfChangeType::RemoveNode => {
                assert_eq!(&peers.remove(known.unwrap()), wanted);
                continue;
            }
        };
        match known {
            Some(position) => peers[position].set_role(role),
            None => peers.push(wanted.clone()),
        }
    }
    if changes.is_empty() {
        for peer in region.mut_peers().iter_mut() {
            let settled = match peer.get_role() {
                PeerRole::IncomingVoter => PeerRole::Voter,
                PeerRole::DemotingVoter => PeerRole::Learner,
                _ => continue,
            };
            peer.set_role(settled);
            count += 1;
        }
    }
    let conf_ver = region.get_region_epoch().get_conf_ver();
    region.mut_region_epoch().set_conf_ver(conf_ver + count);
}

/// Registers a store that has just reported.
fn join(world: &World, store_id: u64) {
    let put = request!(world, pdpb::PutStoreRequest, set_store(store(store_id)));
    granted!(world, world.pd.put_store(&put));
    store_heartbeat(world, store_id);
}

fn store_heartbeat(world: &World, store_id: u64) {
    let mut store_heartbeat = request!(world, pdpb::StoreHeartbeatRequest);
    store_heartbeat.mut_stats().set_store_id(store_id);
    granted!(world, world.pd.store_heartbeat(&store_heartbeat));
}

/// Reports and obeys until the region is as wanted.
fn serve(
    world: &World,
    region: &mut Region,
    leader: &mut Peer,
    done: impl Fn(&Region, &Peer) -> bool,
) {
    block_on(async {
        let (mut sink, mut orders) = world.pd.region_heartbeat().unwrap();
        while !done(region, leader) {
            let mut report = world.heartbeat(region.clone(), 6);
            report.set_leader(leader.clone());
            sink.send((report, WriteFlags::default())).await.unwrap();
            let step = orders.next().await.unwrap().unwrap();
            assert!(!step.get_header().has_error(), "{step:?}");
            obey(region, leader, &step);
        }
        // The last step has to be seen, too.
        let mut report = world.heartbeat(region.clone(), 6);
        report.set_leader(leader.clone());
        sink.send((report, WriteFlags::default())).await.unwrap();
        streams::close(&mut sink).await.unwrap();
        while orders.next().await.transpose().unwrap().is_some() {}
    });
}

fn voters(region: &Region) -> Vec<u64> {
    let peers = region.get_peers().iter();
    let voters = peers.filter(|peer| peer.get_role() == PeerRole::Voter);
    let mut stores: Vec<u64> = voters.map(Peer::get_store_id).collect();
    stores.sort_unstable();
    stores
}

#[test]
fn a_cluster_that_grows_gets_its_replicas_and_a_store_that_leaves_loses_them() {
    let world = World::bootstrapped();
    let mut region = region(2, "", "", 1);
    let mut leader = region.get_peers()[0].clone();
    let operator = request!(world, pdpb::GetOperatorRequest, set_region_id(2));
    assert_eq!(
        rejected!(world.pd.get_operator(&operator)).0,
        ErrorType::REGION_NOT_FOUND
    );
    store_heartbeat(&world, 1);
    join(&world, 2);
    join(&world, 3);
    serve(&world, &mut region, &mut leader, |region, _| {
        voters(region) == [1, 2, 3]
    });
    let found = granted!(world, world.pd.get_operator(&operator));
    assert_eq!(found.get_status(), OperatorStatus::SUCCESS);
    assert_eq!(found.get_desc(), b"make-up-replica");

    // No other store can take its replicas.
    let (status, text) = world.http("DELETE", "/pd/api/v1/store/1", "");
    assert_eq!(status, 400, "{text}");
    join(&world, 4);
    let (status, text) = world.http("DELETE", "/pd/api/v1/store/1", "");
    assert_eq!(
        (status, text.as_str()),
        (200, "\"The store is set as Offline.\"")
    );
    serve(&world, &mut region, &mut leader, |region, _| {
        voters(region) == [2, 3, 4] && region.get_peers().len() == 3
    });
    assert_ne!(leader.get_store_id(), 1);
    // It is empty, and buried in one of the next rounds.
    let ask = request!(
        world,
        pdpb::GetAllStoresRequest,
        set_exclude_tombstone_stores(true)
    );
    eventually(&world, async || {
        let stores = world.pd.get_all_stores_async(&ask).unwrap();
        stores.await.unwrap().get_stores().len() == 3
    });
}

/// A region with a replica on each of three stores, and its leader, on the first.
fn on_three_stores() -> (World, Region, Peer) {
    let world = World::bootstrapped();
    let mut region = region(2, "", "", 1);
    let leader = region.get_peers()[0].clone();
    for id in [2, 3] {
        let mut peer = leader.clone();
        peer.set_id(20 + id);
        peer.set_store_id(id);
        region.mut_peers().push(peer);
        join(&world, id);
    }
    store_heartbeat(&world, 1);
    (world, region, leader)
}

#[test]
fn operators_can_be_created_and_cancelled() {
    let (world, mut region, mut leader) = reported_on_three_stores();
    let post = |body: &str| world.http("POST", "/pd/api/v1/operators", body);
    for (body, code) in [
        (
            r#"{"name": "transfer-leader", "region_id": 2, "to_store_id": 9}"#,
            400,
        ),
        (
            r#"{"name": "transfer-leader", "region_id": 7, "to_store_id": 2}"#,
            404,
        ),
        (
            r#"{"name": "add-peer", "region_id": 2, "store_id": 9}"#,
            400,
        ),
        (
            r#"{"name": "transfer-region", "region_id": 2, "to_store_ids": []}"#,
            400,
        ),
        (
            r#"{"name": "split-region", "region_id": 2, "keys": ["6"]}"#,
            400,
        ),
        (r#"{"name": "merge-region", "region_id": 2}"#, 400),
    ] {
        let (status, text) = post(body);
        assert_eq!(status, code, "{body}: {text}");
    }
    let transfer = r#"{"name": "transfer-leader", "region_id": 2, "to_store_id": 3}"#;
    assert_eq!(post(transfer).0, 200);
    assert_eq!(post(transfer).0, 400, "one operator a region");
    let one = |method| world.http(method, "/pd/api/v1/operators/2", "");
    assert!(
        one("GET")
            .1
            .contains("transfer leader to peer 23 on store 3")
    );
    assert_eq!(one("DELETE").0, 200);
    assert_eq!(one("DELETE").0, 404);
    assert!(one("GET").1.contains("CANCEL"));

    assert_eq!(post(transfer).0, 200);
    serve(&world, &mut region, &mut leader, |_, leader| {
        leader.get_store_id() == 3
    });
    let split = r#"{"name": "split-region", "region_id": 2, "keys": ["6d"]}"#;
    assert_eq!(post(split).0, 200);
    serve(&world, &mut region, &mut leader, |region, _| {
        region.get_start_key() == b"m"
    });
    let requested = request!(
        world,
        pdpb::SplitRegionsRequest,
        set_split_keys(vec![b"m".to_vec()].into())
    );
    let done = granted!(world, world.pd.split_regions(&requested));
    assert_eq!(
        (done.get_finished_percentage(), done.get_regions_id()),
        (100, [2].as_slice())
    );
}

#[test]
fn split_beyond_a_limit_is_rejected_at_every_door() {
    let world = World::bootstrapped();
    let long_key = vec![vec![b'k'; KEY_BYTES_MAX + 1]];
    let many_keys: Vec<Vec<u8>> = (0..=COUNT_MAX)
        .map(|number| number.to_be_bytes().to_vec())
        .collect();

    for (keys, limit) in [(long_key, KEY_BYTES_MAX), (many_keys, COUNT_MAX)] {
        let limit = limit.to_string();
        let hex_keys: Vec<String> = keys.iter().map(hex::encode).collect();

        let request = request!(
            world,
            pdpb::SplitRegionsRequest,
            set_split_keys(keys.into())
        );
        let (code, text) = failure(world.pd.split_regions(&request));
        assert_eq!(code, RpcStatusCode::INVALID_ARGUMENT);
        assert!(text.contains(&limit), "{text}");

        let split = serde_json::json!({ "split_keys": hex_keys });
        let operator =
            serde_json::json!({ "name": "split-region", "region_id": 2, "keys": hex_keys });
        for (path, body) in [
            ("/pd/api/v1/regions/split", split),
            ("/pd/api/v1/operators", operator),
        ] {
            let (status, text) = world.http("POST", path, &body.to_string());
            assert_eq!(status, 400, "{path}: {text}");
            assert!(text.contains(&limit), "{path}: {text}");
        }
    }
}

#[test]
fn split_keys_and_boundaries_obey_the_max_key_size_of_the_stores() {
    let world = World::bootstrapped();
    let online = world.server.as_ref().unwrap().online_settings();
    online.set_max_key_size(16);

    let key = hex::encode(txn_types::Key::from_raw(&[b'k'; 24]).as_encoded());
    let split = serde_json::json!({ "split_keys": [&key] });
    let operator = serde_json::json!({ "name": "split-region", "region_id": 2, "keys": [&key] });
    let placement_rule = serde_json::json!({
        "group_id": "app", "id": "long", "start_key": &key, "role": "voter", "count": 1,
    });
    let label_rule = serde_json::json!({
        "id": "long", "rule_type": "key-range",
        "labels": [{ "key": "schedule", "value": "deny" }],
        "data": [{ "start_key": &key, "end_key": "" }],
    });

    for (path, body) in [
        ("/pd/api/v1/regions/split", split),
        ("/pd/api/v1/operators", operator),
        ("/pd/api/v1/config/rule", placement_rule),
        ("/pd/api/v1/config/region-label/rule", label_rule),
    ] {
        let (status, text) = world.http("POST", path, &body.to_string());

        assert_eq!(status, 400, "{path}: {text}");
        assert!(text.contains("storage.max-key-size"), "{path}: {text}");
    }
}

#[test]
fn regions_that_belong_together_are_spread() {
    let world = World::bootstrapped();
    store_heartbeat(&world, 1);
    join(&world, 2);
    // Balance would do it, too.
    let settings = r#"{"max-replicas": 1, "region-schedule-limit": 0}"#;
    let set = world.http("POST", "/pd/api/v1/config", settings);
    assert_eq!(set.0, 200, "{}", set.1);
    for part in [region(3, "", "m", 2), region(2, "m", "", 2)] {
        crate::streams::report_region(&world, world.heartbeat(part, 6));
    }
    let scatter = request!(
        world,
        pdpb::ScatterRegionRequest,
        set_group("table".to_owned()),
        set_regions_id(vec![2, 3, 9])
    );
    let response = granted!(world, world.pd.scatter_region(&scatter));
    assert_eq!(response.get_finished_percentage(), 66);
    assert_eq!(response.get_failed_regions_id(), [9]);
    // The first stays where it is.
    let operator = |id| request!(world, pdpb::GetOperatorRequest, set_region_id(id));
    let first = rejected!(world.pd.get_operator(&operator(2)));
    assert_eq!(first.0, ErrorType::REGION_NOT_FOUND);
    let second = granted!(world, world.pd.get_operator(&operator(3)));
    assert_eq!(second.get_desc(), b"scatter-region");
    assert_eq!(second.get_status(), OperatorStatus::RUNNING);
}

#[test]
fn evicted_store_transfers_its_leaders() {
    let (world, mut region, mut leader) = on_three_stores();
    let call = |method, path: &str, body| {
        let path = format!("/pd/api/v1/{path}");
        let (status, text) = world.http(method, &path, body);
        assert_eq!(status, 200, "{text}");
        text
    };
    let evict = r#"{"name": "evict-leader-scheduler", "store_id": 1}"#;
    call("POST", "schedulers?ttlSecond=600", evict);
    assert!(call("GET", "schedulers", "").contains("evict-leader-scheduler"));
    serve(&world, &mut region, &mut leader, |_, leader| {
        leader.get_store_id() != 1
    });
    let back = r#"{"name": "transfer-leader", "region_id": 2, "to_store_id": 1}"#;
    let ask = |body| world.http("POST", "/pd/api/v1/operators", body);
    let (status, text) = ask(back);
    assert!(
        status == 400 && text.contains("cannot hold leaders"),
        "{text}"
    );
    call("DELETE", "schedulers/evict-leader-scheduler-1", "");
    let (status, text) = ask(back);
    assert_eq!(status, 200, "{text}");
}

/// Like `on_three_stores`, after PD has received the region's heartbeat.
fn reported_on_three_stores() -> (World, Region, Peer) {
    let (world, region, leader) = on_three_stores();
    crate::streams::report_region(&world, world.heartbeat(region.clone(), 6));
    (world, region, leader)
}

fn transfer_to(world: &World, store_id: u64) -> (u16, String) {
    let body = format!(r#"{{"name":"transfer-leader","region_id":2,"to_store_id":{store_id}}}"#);
    world.http("POST", "/pd/api/v1/operators", &body)
}

/// The tests of `pd_scheduler` check the effects of these schedulers in detail.
#[test]
fn leader_schedulers_are_added_by_name() {
    let (world, _, _) = reported_on_three_stores();

    for name in ["evict-slow-store-scheduler", "grant-leader-scheduler"] {
        let body = format!(r#"{{"name":"{name}","store_id":1}}"#);
        let (status, text) = world.http("POST", "/pd/api/v1/schedulers", &body);
        assert_eq!(status, 200, "{text}");

        let (_, listed) = world.http("GET", "/pd/api/v1/schedulers", "");
        assert!(listed.contains(name), "{listed}");
    }

    assert!(transfer_to(&world, 2).1.contains("cannot hold leaders"));
}

#[test]
fn a_store_that_is_deleted_by_force_is_destroyed_and_gets_no_leader() {
    let (world, _, _) = reported_on_three_stores();
    let call = |method, path: &str| world.http(method, path, "");
    assert_eq!(call("DELETE", "/pd/api/v1/store/3").0, 400);
    assert_eq!(call("DELETE", "/pd/api/v1/store/3?force=true").0, 200);
    let (_, store) = call("GET", "/pd/api/v1/store/3");
    assert!(store.contains("\"physically_destroyed\": true"), "{store}");
    assert_eq!(call("POST", "/pd/api/v1/store/3/state?state=Up").0, 400);
    assert_eq!(transfer_to(&world, 3).0, 400);
}
