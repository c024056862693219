//! Every unary RPC: its responses and errors.

use grpcio::RpcStatusCode;
use kvproto::pdpb::ErrorType;
use kvproto::{healthpb, keyspacepb, metapb, pdpb};
use pd::PdConfig;

use crate::world::{World, code, failure, region, store, try_start};

#[test]
fn get_members_ignores_the_cluster_id() {
    let world = World::new();
    for cluster_id in [0, world.cluster_id, 999] {
        let mut request = pdpb::GetMembersRequest::default();
        request.mut_header().set_cluster_id(cluster_id);
        let response = granted!(world, world.pd.get_members(&request));
        let [member] = response.get_members() else {
            panic!("{response:?}");
        };
        assert_ne!(member.get_member_id(), 0);
        assert_eq!(
            member.get_client_urls(),
            [format!("http://{}", world.address)]
        );
        assert_eq!(response.get_leader(), member);
        assert_eq!(response.get_etcd_leader(), member);
        // Clients compare whole responses to detect changes.
        assert_eq!(world.pd.get_members(&request).unwrap(), response);
    }
    let info = world
        .pd
        .get_cluster_info(&pdpb::GetClusterInfoRequest::default());
    let info = granted!(world, info);
    assert_eq!(info.get_serviceModes(), [pdpb::ServiceMode::PD_SVC_MODE]);
}

/// Calls every cluster-bound unary call with a request made by `$make` and hands each outcome,
/// the header of the response, to `$check`.
macro_rules! for_every_call {
    ($pd:expr, $header:expr, $check:expr, $($method:ident($request:ident)),* $(,)?) => {
        $({
            let mut request = pdpb::$request::default();
            request.set_header($header);
            let outcome = $pd.$method(&request).map(|response| response.get_header().clone());
            $check(stringify!($method), outcome);
        })*
    };
}

/// The calls that need a first region.
macro_rules! bound_to_region {
    ($pd:expr, $header:expr, $check:expr) => {
        for_every_call!(
            $pd,
            $header,
            $check,
            get_store(GetStoreRequest),
            put_store(PutStoreRequest),
            get_all_stores(GetAllStoresRequest),
            get_region(GetRegionRequest),
            get_prev_region(GetRegionRequest),
            get_region_by_id(GetRegionByIDRequest),
            scan_regions(ScanRegionsRequest),
            ask_batch_split(AskBatchSplitRequest),
            report_batch_split(ReportBatchSplitRequest),
            get_gc_safe_point(GetGCSafePointRequest),
            update_gc_safe_point(UpdateGCSafePointRequest),
            update_service_gc_safe_point(UpdateServiceGCSafePointRequest),
            report_min_resolved_ts(ReportMinResolvedTsRequest),
            batch_scan_regions(BatchScanRegionsRequest),
            scatter_region(ScatterRegionRequest),
            get_operator(GetOperatorRequest),
            ask_split(AskSplitRequest),
            report_split(ReportSplitRequest),
            get_cluster_config(GetClusterConfigRequest),
            put_cluster_config(PutClusterConfigRequest),
            set_external_timestamp(SetExternalTimestampRequest),
            get_external_timestamp(GetExternalTimestampRequest),
            get_gc_state(GetGCStateRequest),
            get_all_keyspaces_gc_states(GetAllKeyspacesGCStatesRequest),
            advance_txn_safe_point(AdvanceTxnSafePointRequest),
            advance_gc_safe_point(AdvanceGCSafePointRequest),
            set_gc_barrier(SetGCBarrierRequest),
            delete_gc_barrier(DeleteGCBarrierRequest),
            set_global_gc_barrier(SetGlobalGCBarrierRequest),
            delete_global_gc_barrier(DeleteGlobalGCBarrierRequest),
            get_gc_safe_point_v2(GetGCSafePointV2Request),
            update_gc_safe_point_v2(UpdateGCSafePointV2Request),
            update_service_safe_point_v2(UpdateServiceSafePointV2Request),
            get_all_gc_safe_point_v2(GetAllGCSafePointV2Request),
        );
    };
}

#[test]
fn a_wrong_cluster_id_fails_every_call() {
    let world = World::bootstrapped();
    for got in [0, 5, u64::MAX] {
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(got);
        let expected = format!(
            "mismatch cluster id, need {} but got {got}",
            world.cluster_id
        );
        let check = |method: &str, outcome: grpcio::Result<pdpb::ResponseHeader>| {
            let (code, text) = failure(outcome);
            assert_eq!(code, RpcStatusCode::FAILED_PRECONDITION, "{method}");
            assert_eq!(text, expected, "{method}");
        };
        bound_to_region!(world.pd, header.clone(), check);
        for_every_call!(
            world.pd,
            header.clone(),
            check,
            bootstrap(BootstrapRequest),
            is_bootstrapped(IsBootstrappedRequest),
            alloc_id(AllocIDRequest),
            is_snapshot_recovering(IsSnapshotRecoveringRequest),
            store_heartbeat(StoreHeartbeatRequest),
            get_min_ts(GetMinTSRequest),
            sync_max_ts(SyncMaxTSRequest),
            get_dc_location_info(GetDCLocationInfoRequest),
        );
    }
}

#[test]
fn before_the_bootstrap_calls_say_so() {
    let world = World::new();
    let check = |method: &str, outcome: grpcio::Result<pdpb::ResponseHeader>| {
        let header = outcome.unwrap();
        let error = header.get_error();
        assert_eq!(
            error.get_field_type(),
            ErrorType::NOT_BOOTSTRAPPED,
            "{method}"
        );
        assert_eq!(
            error.get_message(),
            "cluster is not bootstrapped",
            "{method}"
        );
        assert_eq!(header.get_cluster_id(), world.cluster_id, "{method}");
    };
    bound_to_region!(world.pd, world.header(), check);
    let mut request = request!(world, pdpb::StoreHeartbeatRequest);
    request.mut_stats().set_store_id(1);
    let response = world.pd.store_heartbeat(&request);
    assert_eq!(rejected!(response).0, ErrorType::NOT_BOOTSTRAPPED);
}

#[test]
fn bootstrap_once_with_a_store_and_a_region() {
    let mut world = World::new();
    let requested = request!(world, pdpb::IsBootstrappedRequest);
    assert!(!granted!(world, world.pd.is_bootstrapped(&requested)).get_bootstrapped());
    let bare = request!(world, pdpb::BootstrapRequest);
    let (kind, text) = rejected!(world.pd.bootstrap(&bare));
    assert_eq!(
        (kind, text.contains("are needed")),
        (ErrorType::UNKNOWN, true),
        "{text}"
    );
    let mut request = world.bootstrap_request();
    request.mut_region().mut_peers()[0].set_store_id(4);
    assert_eq!(
        rejected!(world.pd.bootstrap(&request)).0,
        ErrorType::UNKNOWN
    );
    assert!(!granted!(world, world.pd.is_bootstrapped(&requested)).get_bootstrapped());

    let request = world.bootstrap_request();
    let response = granted!(world, world.pd.bootstrap(&request));
    assert!(response.has_replication_status());
    assert!(granted!(world, world.pd.is_bootstrapped(&requested)).get_bootstrapped());
    let again = rejected!(world.pd.bootstrap(&request));
    assert_eq!(again.0, ErrorType::ALREADY_BOOTSTRAPPED);
    world.restart();
    let again = rejected!(world.pd.bootstrap(&request));
    assert_eq!(again.0, ErrorType::ALREADY_BOOTSTRAPPED);
}

#[test]
fn ids_grow_over_restarts() {
    let mut world = World::new();
    let mut highest = 0;
    for round in 0..6 {
        for count in [0, 1, 5, 1500] {
            let request = request!(world, pdpb::AllocIDRequest, set_count(count));
            let response = granted!(world, world.pd.alloc_id(&request));
            assert_eq!(response.get_count(), count.max(1));
            assert!(response.get_id() - u64::from(count.max(1)) >= highest);
            highest = response.get_id();
        }
        if round % 2 == 1 {
            world.restart();
        }
    }
}

#[test]
fn snapshot_recovery_goes_on_while_it_is_marked() {
    let world = World::new();
    let marked = || {
        let request = request!(world, pdpb::IsSnapshotRecoveringRequest);
        let response = world.pd.is_snapshot_recovering(&request);
        granted!(world, response).get_marked()
    };
    assert!(!marked());
    let path = "/pd/api/v1/admin/cluster/markers/snapshot-recovering";
    for (method, expected) in [("POST", true), ("DELETE", false)] {
        let (status, _) = world.http(method, path, "");
        assert_eq!((status, marked()), (200, expected));
    }
}

#[test]
fn stores_register_send_heartbeats_and_are_listed() {
    let mut world = World::bootstrapped();
    let mut put = request!(world, pdpb::PutStoreRequest, set_store(store(7)));
    let response = granted!(world, world.pd.put_store(&put));
    assert!(response.has_replication_status());

    let mut heartbeat = request!(world, pdpb::StoreHeartbeatRequest);
    let (code, text) = failure(world.pd.store_heartbeat(&heartbeat));
    assert_eq!(
        (code, text.contains("stats")),
        (RpcStatusCode::INVALID_ARGUMENT, true)
    );
    heartbeat.mut_stats().set_store_id(7);
    heartbeat.mut_stats().set_capacity(1 << 30);
    let response = granted!(world, world.pd.store_heartbeat(&heartbeat));
    assert_eq!(response.get_cluster_version(), "8.5.5");
    assert_eq!(response.get_state(), metapb::NodeState::Serving);
    assert!(response.has_replication_status());
    heartbeat.mut_stats().set_store_id(8);
    let unknown_store = rejected!(world.pd.store_heartbeat(&heartbeat));
    assert_eq!(
        unknown_store,
        (ErrorType::UNKNOWN, "store 8 not found".to_owned())
    );

    let mut get = request!(world, pdpb::GetStoreRequest, set_store_id(7));
    let response = granted!(world, world.pd.get_store(&get));
    assert_eq!(response.get_store().get_address(), store(7).get_address());
    assert!(response.get_store().get_last_heartbeat() > 0);
    assert_eq!(response.get_stats().get_capacity(), 1 << 30);
    get.set_store_id(70);
    let (kind, text) = rejected!(world.pd.get_store(&get));
    assert_eq!(kind, ErrorType::UNKNOWN);
    assert_eq!(text, "invalid store ID 70, not found");

    world.restart();
    let mut all = request!(world, pdpb::GetAllStoresRequest);
    all.set_exclude_tombstone_stores(true);
    let response = granted!(world, world.pd.get_all_stores(&all));
    let ids: Vec<u64> = response
        .get_stores()
        .iter()
        .map(metapb::Store::get_id)
        .collect();
    assert_eq!(ids, [1, 7]);

    let mut old = store(9);
    old.set_version("7.5.0".to_owned());
    put.set_store(old);
    let (kind, text) = rejected!(world.pd.put_store(&put));
    assert_eq!(
        (kind, text.contains("version should compatible")),
        (ErrorType::UNKNOWN, true)
    );
    put.clear_store();
    assert_eq!(rejected!(world.pd.put_store(&put)).0, ErrorType::UNKNOWN);
}

#[test]
fn regions_are_found_by_key_id_and_range() {
    let world = World::bootstrapped();
    let mut by_key = request!(world, pdpb::GetRegionRequest);
    by_key.set_region_key(b"anything".to_vec());
    let response = granted!(world, world.pd.get_region(&by_key));
    assert_eq!(response.get_region(), &region(2, "", "", 1));
    assert_eq!(response.get_leader().get_id(), 20);
    let previous = granted!(world, world.pd.get_prev_region(&by_key));
    assert!(!previous.has_region() && !previous.has_leader());
    let mut by_id = request!(world, pdpb::GetRegionByIDRequest, set_region_id(2));
    let response = granted!(world, world.pd.get_region_by_id(&by_id));
    assert!(response.has_region());
    for unknown in [0, 3, u64::MAX] {
        by_id.set_region_id(unknown);
        assert!(!granted!(world, world.pd.get_region_by_id(&by_id)).has_region());
    }
    let mut scan = request!(world, pdpb::ScanRegionsRequest);
    for limit in [-1, 0, 1, i32::MAX] {
        scan.set_limit(limit);
        let response = granted!(world, world.pd.scan_regions(&scan));
        assert_eq!(response.get_regions().len(), 1);
        assert_eq!(response.get_region_metas().len(), 1);
        assert_eq!(response.get_leaders()[0].get_id(), 20);
    }
    scan.set_start_key(b"z".to_vec());
    scan.set_end_key(b"a".to_vec());
    assert_eq!(
        granted!(world, world.pd.scan_regions(&scan))
            .get_regions()
            .len(),
        0
    );
}

#[test]
fn splits_are_prepared_and_reported() {
    let world = World::bootstrapped();
    let mut ask = request!(world, pdpb::AskBatchSplitRequest, set_split_count(3));
    let (kind, text) = rejected!(world.pd.ask_batch_split(&ask));
    assert_eq!(kind, ErrorType::REGION_NOT_FOUND);
    assert_eq!(text, "missing region for split");
    ask.set_region(region(2, "", "", 1));
    let response = granted!(world, world.pd.ask_batch_split(&ask));
    assert_eq!(response.get_ids().len(), 3);
    assert!(
        response
            .get_ids()
            .iter()
            .all(|id| id.get_new_peer_ids().len() == 1)
    );
    for count in [0, u32::MAX] {
        ask.set_split_count(count);
        assert_eq!(
            rejected!(world.pd.ask_batch_split(&ask)).0,
            ErrorType::UNKNOWN
        );
    }
    let mut report = request!(world, pdpb::ReportBatchSplitRequest);
    report.set_regions(vec![region(9, "", "m", 2), region(2, "m", "", 2)].into());
    granted!(world, world.pd.report_batch_split(&report));
    // No leader has reported any of them yet.
    let mut get = request!(world, pdpb::GetRegionRequest);
    for (key, region_id) in [(b"a", 9), (b"z", 2)] {
        get.set_region_key(key.to_vec());
        let response = granted!(world, world.pd.get_region(&get));
        assert_eq!(response.get_region().get_id(), region_id);
    }
    report.mut_regions().swap(0, 1);
    assert_eq!(
        rejected!(world.pd.report_batch_split(&report)).0,
        ErrorType::UNKNOWN
    );
}

#[test]
fn safe_points_move_forward_and_survive() {
    let mut world = World::bootstrapped();
    let mut update = request!(world, pdpb::UpdateGCSafePointRequest);
    for (target, reached) in [(100, 100), (7, 100), (0, 100), (200, 200)] {
        update.set_safe_point(target);
        let response = world.pd.update_gc_safe_point(&update);
        assert_eq!(granted!(world, response).get_new_safe_point(), reached);
    }
    update.set_safe_point(u64::MAX);
    let (kind, text) = rejected!(world.pd.update_gc_safe_point(&update));
    assert_eq!(
        (kind, text.contains("newest timestamp")),
        (ErrorType::UNKNOWN, true),
        "{text}"
    );

    let mut barrier = request!(world, pdpb::UpdateServiceGCSafePointRequest);
    barrier.set_service_id(b"ticdc".to_vec());
    barrier.set_TTL(3600);
    barrier.set_safe_point(300);
    let response = world.pd.update_service_gc_safe_point(&barrier);
    let response = granted!(world, response);
    assert_eq!(response.get_service_id(), b"gc_worker");
    assert_eq!(response.get_min_safe_point(), 200);
    barrier.set_service_id(vec![0xff]);
    let rejected = rejected!(world.pd.update_service_gc_safe_point(&barrier));
    assert_eq!(rejected.0, ErrorType::UNKNOWN);

    world.restart();
    let get = request!(world, pdpb::GetGCSafePointRequest);
    let response = granted!(world, world.pd.get_gc_safe_point(&get));
    assert_eq!(response.get_safe_point(), 200);
    update.set_safe_point(400);
    let response = granted!(world, world.pd.update_gc_safe_point(&update));
    assert_eq!(response.get_new_safe_point(), 300);
    let resolved = request!(world, pdpb::ReportMinResolvedTsRequest, set_store_id(1));
    granted!(world, world.pd.report_min_resolved_ts(&resolved));
}

#[test]
fn the_default_keyspace_exists() {
    let mut world = World::bootstrapped();
    world.restart();
    let client = keyspacepb::KeyspaceClient::new(world.channel());
    let mut load = request!(world, keyspacepb::LoadKeyspaceRequest);
    load.set_name("DEFAULT".to_owned());
    let response = granted!(world, client.load_keyspace(&load));
    let keyspace = response.get_keyspace().clone();
    assert!(keyspace.has_id() && keyspace.get_id() == 0);
    assert_eq!(keyspace.get_state(), keyspacepb::KeyspaceState::ENABLED);
    load.set_name("other".to_owned());
    assert_eq!(
        rejected!(client.load_keyspace(&load)).0,
        ErrorType::ENTRY_NOT_FOUND
    );
    let mut by_id = request!(world, keyspacepb::LoadKeyspaceByIDRequest, set_id(0));
    let response = granted!(world, client.load_keyspace_by_id(&by_id));
    assert_eq!(response.get_keyspace(), &keyspace);
    by_id.set_id(1);
    assert_eq!(
        rejected!(client.load_keyspace_by_id(&by_id)).0,
        ErrorType::ENTRY_NOT_FOUND
    );
    let mut look = request!(world, keyspacepb::LookupKeyspaceRequest);
    look.set_name("DEFAULT".to_owned());
    let response = granted!(world, client.lookup_keyspace(&look));
    assert_eq!(response.get_keyspaces(), std::slice::from_ref(&keyspace));
    let all = request!(world, keyspacepb::GetAllKeyspacesRequest);
    let response = granted!(world, client.get_all_keyspaces(&all));
    assert_eq!(response.get_keyspaces(), [keyspace]);
    let wrong = failure(client.load_keyspace(&keyspacepb::LoadKeyspaceRequest::default()));
    assert_eq!(wrong.0, RpcStatusCode::FAILED_PRECONDITION);
}

#[test]
fn health_is_reported_for_the_whole_server() {
    let world = World::new();
    let client = healthpb::HealthClient::new(world.channel());
    let mut request = healthpb::HealthCheckRequest::default();
    let response = client.check(&request).unwrap();
    let serving = healthpb::HealthCheckResponse_ServingStatus::SERVING;
    assert_eq!(response.get_status(), serving);
    request.set_service("nonsense".to_owned());
    assert_eq!(code(client.check(&request)), RpcStatusCode::NOT_FOUND);
}

#[test]
fn port_in_use_and_bad_settings_fail_with_a_message() {
    let world = World::new();
    let config = |url: &str| PdConfig {
        client_urls: vec![url.to_owned()],
        ..PdConfig::default()
    };
    let engine = engine_mem::MemEngine::new();
    let taken = try_start(config(&world.address), &engine, &world.runtime);
    let text = taken.err().unwrap().to_string();
    assert!(
        text.contains("in use") && text.contains(&world.address),
        "{text}"
    );
    let wrong = try_start(config("https://a:1"), &engine, &world.runtime);
    let text = wrong.err().unwrap().to_string();
    assert!(
        text.contains("client-urls") && text.contains("https"),
        "{text}"
    );
}
