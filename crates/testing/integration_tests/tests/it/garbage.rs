//! GC without any client's help: old versions are removed, reads below the safe point are rejected,
//! and the disk space is reclaimed.

use std::time::Duration;

use kvproto::kvrpcpb::{APIVersion, MvccGetByKeyRequest};
use kvproto::pdpb::{
    AdvanceGCSafePointRequest, AdvanceTxnSafePointRequest, RequestHeader,
    UpdateServiceGCSafePointRequest,
};
use test_cluster::{TikvServer, Wait, allocated_bytes, poll_until, request};
use test_tools::requests;
use test_tools::tier::time_limit;
use tikv_client::{ColumnFamily, TimestampExt, TransactionClient};

use crate::catch_up::metric;
use crate::clients::{self, read, timestamp, write};
use crate::servers::{data_files, start_one_region};
use crate::wire::{Wire, pd_client};

/// The shortest allowed GC interval and life time.
const CONFIG: &str = "[pd.embedded]\ngc-life-time = \"10s\"\ngc-run-interval = \"10s\"\n\
                      [gc]\npoll-interval = \"200ms\"";
/// Time for several GC rounds on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(100);
/// Number of versions per key.
const VERSIONS: usize = 10;
/// Large enough for the effect of GC to show in the SST sizes.
const VALUE: usize = 8 << 10;
const KEYS: usize = 40;

/// Records and values that are stored for `key`.
async fn stored(wire: &Wire, key: &str) -> (usize, usize) {
    let mut request = MvccGetByKeyRequest::default();
    request.set_key(key.into());
    let response = wire.call(request).await;
    let info = response.get_info();
    (info.get_writes().len(), info.get_values().len())
}

/// A value that does not compress to nothing.
fn value_of(version: usize) -> String {
    let mut state = version as u64 + 1;
    let mut value = String::with_capacity(VALUE);
    while value.len() < VALUE {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        value.push_str(&format!("{state:016x}"));
    }
    value
}

async fn until_gone(wire: &Wire, key: &str, left: (usize, usize)) {
    poll_until(TIMEOUT, || stored(wire, key), |found| *found == left).await;
}

/// Returns the error of a read of `key` at `version`, or an empty string if it succeeds.
async fn read_error(wire: &Wire, key: &str, version: u64) -> String {
    let response = wire.call(requests::get(key, version)).await;
    response.get_error().get_abort().to_owned()
}

/// Keeps the safe point at or below `ts` for `ttl`. A `ttl` of zero lets it advance again.
async fn hold_safe_point(server: &TikvServer, wire: &Wire, ts: u64, ttl: Duration) {
    let cluster_id = wire.ctx().get_cluster_id();

    let mut request = UpdateServiceGCSafePointRequest::default();
    request.mut_header().set_cluster_id(cluster_id);
    request.set_service_id("writer".into());
    request.set_safe_point(ts);
    request.set_TTL(ttl.as_secs() as i64);

    let pd = pd_client(server);
    let call = pd.update_service_gc_safe_point_async(&request).unwrap();
    let response = call.await.unwrap();
    assert!(!response.get_header().has_error(), "{response:?}");
}

#[tokio::test]
async fn gc_removes_old_versions_without_any_client() {
    let mut server = start_one_region(CONFIG).await;
    let client = clients::transactional(&server).await;
    let wire = Wire::connect(&server).await;

    // On a busy machine, the writes take longer than the life time of their versions.
    let start_ts = timestamp(&client).await;
    hold_safe_point(&server, &wire, start_ts, time_limit(TIMEOUT)).await;

    let names: Vec<String> = (0..KEYS).map(|key| format!("key-{key:03}")).collect();
    let mut first = 0;
    for version in 0..VERSIONS {
        let value = value_of(version);
        let pairs = names.iter().map(|name| (name.clone(), value.clone()));
        let committed = clients::write_all(&client, pairs).await;
        if version == 0 {
            first = committed;
        }
    }
    write(&client, &[("deleted", "soon")]).await;
    clients::delete(&client, "deleted").await;
    assert_eq!(read_error(&wire, "key-000", first).await, "");
    assert_eq!(stored(&wire, "key-000").await, (VERSIONS, VERSIONS));

    hold_safe_point(&server, &wire, start_ts, Duration::ZERO).await;
    for name in &names {
        until_gone(&wire, name, (1, 1)).await;
    }
    until_gone(&wire, "deleted", (0, 0)).await;
    let newest = value_of(VERSIONS - 1);
    assert_eq!(read(&client, "key-000").await, Some(newest.clone()));
    assert_eq!(read(&client, "deleted").await, None);
    let below_the_safe_point = "below the safe point";
    let rejected = read_error(&wire, "key-000", first).await;
    assert!(rejected.contains(below_the_safe_point), "{rejected}");
    // A transaction that started below the safe point cannot write either.
    let late = requests::prewrite([requests::put("deleted", "late")], first);
    let rejected = wire.call(late).await;
    let rejected = rejected.get_errors()[0].get_abort();
    assert!(rejected.contains(below_the_safe_point), "{rejected}");

    // The metric is the full timestamp, as in TiKV.
    assert!(metric(&server, ["tikv_gcworker_autogc_safe_point ", ""]).await > first);

    // The space is reclaimed: only the newest versions and the WAL remain.
    let is_small = |bytes: &u64| *bytes < (2 * KEYS * VALUE) as u64;
    poll_until(TIMEOUT, async || sst_bytes(&server), is_small).await;

    // A restarted server enforces the safe point from its first request.
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    let wire = Wire::connect(&server).await;
    let rejected = read_error(&wire, "key-000", first).await;
    assert!(rejected.contains(below_the_safe_point), "{rejected}");
    let client = clients::transactional(&server).await;
    assert_eq!(read(&client, "key-000").await, Some(newest));
    assert!(timestamp(&client).await > first);
    server.stop().await.unwrap();
}

/// Returns the total size of the engine's SSTs.
fn sst_bytes(server: &TikvServer) -> u64 {
    // A file may be deleted meanwhile.
    let ssts = data_files(server, "db", "sst").into_iter();
    ssts.map(|path| allocated_bytes(&path).unwrap_or(0)).sum()
}

/// Returns the result of a read of `k` at `version`.
async fn as_of(client: &TransactionClient, version: u64) -> Result<Option<Vec<u8>>, String> {
    let at = tikv_client::Timestamp::from_version(version);
    let mut snapshot = client.snapshot(at, clients::optimistic());
    let read = snapshot.get("k".to_owned()).await;
    read.map_err(|error| format!("{error:?}"))
}

/// Moves the safe points of a keyspace that has its own.
async fn collect_keyspace(server: &TikvServer, wire: &Wire, id: u32, ts: u64) {
    let pd = pd_client(server);
    let mut header = RequestHeader::default();
    header.set_cluster_id(wire.ctx().get_cluster_id());
    let mut txn = AdvanceTxnSafePointRequest::default();
    txn.set_header(header.clone());
    txn.mut_keyspace_scope().set_keyspace_id(id);
    txn.set_target(ts);
    let moved = pd
        .advance_txn_safe_point_async(&txn)
        .unwrap()
        .await
        .unwrap();
    assert_eq!(moved.get_new_txn_safe_point(), ts, "{moved:?}");
    let mut gc = AdvanceGCSafePointRequest::default();
    gc.set_header(header);
    gc.mut_keyspace_scope().set_keyspace_id(id);
    gc.set_target(ts);
    let moved = pd.advance_gc_safe_point_async(&gc).unwrap().await.unwrap();
    assert_eq!(moved.get_new_gc_safe_point(), ts, "{moved:?}");
}

#[tokio::test]
async fn a_keyspace_with_a_safe_point_of_its_own_is_collected_by_that_alone() {
    let config = format!("{CONFIG}\n[storage]\napi-version = 2\nenable-ttl = true");
    let mut server = start_one_region(&config).await;
    let pd = server.pd_address();
    let body = br#"{"name":"own","config":{"gc_management_type":"keyspace_level"}}"#;
    let made = request(pd, "POST", "/pd/api/v2/keyspaces", &[], body);
    let made: serde_json::Value = serde_json::from_str(&made.await.unwrap().body).unwrap();
    let id = u32::try_from(made["id"].as_u64().unwrap()).unwrap();
    let common = clients::transactional_in_keyspace(&server).await;
    let own = clients::config().with_keyspace("own");
    let own = TransactionClient::new_with_config(server.pd_endpoints(), own);
    let own = own.await.unwrap();
    let mut commits = Vec::new();
    for value in ["1", "2", "3"] {
        write(&common, &[("k", value)]).await;
        commits.push(write(&own, &[("k", value)]).await);
    }

    let wire = Wire::connect(&server).await;
    let stored = async |keyspace: u32| {
        let mut request = MvccGetByKeyRequest::default();
        let [_, prefix @ ..] = keyspace.to_be_bytes();
        request.set_key([b"x", &prefix[..], b"k"].concat());
        request.set_context(wire.ctx());
        request.mut_context().set_api_version(APIVersion::V2);
        wire.response(&request).await.get_info().get_writes().len()
    };
    let until = async |keyspace: u32, left: usize| {
        poll_until(TIMEOUT, || stored(keyspace), |found| *found == left).await;
    };
    until(0, 1).await;
    assert_eq!(stored(id).await, 3);
    for (commit, value) in commits.iter().zip(["1", "2", "3"]) {
        let found = as_of(&own, *commit).await.unwrap().unwrap();
        assert_eq!(found, value.as_bytes());
        let rejected = as_of(&common, *commit).await.unwrap_err();
        assert!(rejected.contains("below the safe point"), "{rejected}");
    }

    collect_keyspace(&server, &wire, id, commits[1]).await;
    until(id, 2).await;
    let rejected = as_of(&own, commits[0]).await.unwrap_err();
    assert!(rejected.contains("below the safe point"), "{rejected}");
    // Reads are rejected from the first request after a restart.
    server.stop().await.unwrap();
    server.restart().await.unwrap();
    let own = clients::config().with_keyspace("own");
    let own = TransactionClient::new_with_config(server.pd_endpoints(), own);
    let own = own.await.unwrap();
    assert!(as_of(&own, commits[0]).await.is_err());
    assert_eq!(as_of(&own, commits[1]).await.unwrap().unwrap(), b"2");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn raw_keys_in_the_lock_and_write_cfs_neither_block_gc_nor_are_collected() {
    const KEY: &str = "a raw key";

    let mut server = start_one_region(CONFIG).await;
    let raw = clients::raw(&server).await;
    let raw_clients = [ColumnFamily::Lock, ColumnFamily::Write].map(|cf| raw.with_cf(cf));
    for client in &raw_clients {
        client.put(KEY.to_owned(), "v".to_owned()).await.unwrap();
    }

    let transactions = clients::transactional(&server).await;
    write(&transactions, &[("k", "old")]).await;
    write(&transactions, &[("k", "new")]).await;

    let wire = Wire::connect(&server).await;
    let mut wait = Wait::up_to(TIMEOUT);
    while stored(&wire, "k").await.0 > 1 {
        wait.pause(server.log_tail()).await;
    }

    for client in &raw_clients {
        let value = client.get(KEY.to_owned()).await.unwrap();
        assert_eq!(value, Some(b"v".to_vec()));
    }
    server.stop().await.unwrap();
}
