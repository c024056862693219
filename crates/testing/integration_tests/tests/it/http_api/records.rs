//! The API's own records are no data of users: nothing shows them, copies them or removes them.

use std::time::Duration;

use client::{Client, Scan, WatchOptions};
use futures::TryStreamExt as _;
use kvproto::kvrpcpb::{
    DeleteRangeRequest, FlashbackToVersionRequest, PrepareFlashbackToVersionRequest,
};
use kvproto::pdpb::PutStoreRequest;
use serde_json::json;
use test_case::test_case;
use test_cluster::{Response, TikvServer, free_address, poll_until};
use txn_types::reserved;

use super::watch::{next_commit, open};
use super::{Api, assert_fails, ctl, start, start_with_one_region, success};
use crate::change_feed::watch::next_changes;
use crate::change_feed::{API_V2, connect, connect_to_keyspace};
use crate::wire::{Wire, pd_client};

/// It sorts above the records.
const HIGH_KEY: &[u8] = b"\xff\xff\xff";
const HIGH_PATH: &str = "%ff%ff%ff";

const DOWNGRADE_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes the key `low` and all kinds of records.
async fn put_once(api: Api) -> Response {
    let headers = [("Idempotency-Key", "once")];
    api.send("PUT /v1/kv/low?ttl=3600", &headers, b"v").await
}

/// Asserts that a scan finds only the keys on both sides of the records, in either direction.
async fn assert_scans_skip_records(client: &Client) {
    let cases = [
        (Scan::from(..), [b"low", HIGH_KEY]),
        (Scan::from(..).reverse(), [HIGH_KEY, b"low"]),
    ];

    for (scan, expected) in cases {
        let snapshot = client.snapshot().await.unwrap();
        let keys = snapshot.scan(scan).map_ok(|(key, _)| key);
        assert_eq!(keys.try_collect::<Vec<_>>().await.unwrap(), expected);
    }
}

#[test_case(""; "flat keys")]
#[test_case(API_V2; "keyspaces")]
#[tokio::test]
async fn no_list_watch_or_export_has_a_record(config: &str) {
    let (mut server, api) = start(config).await;
    let client = match config {
        API_V2 => connect_to_keyspace(&server).await,
        _ => connect(&server).await,
    };

    let before = client.timestamp().await.unwrap();
    let mut live = open(api, "", None).await;
    success(&put_once(api).await);
    api.put(HIGH_PATH, "v").await;

    let low_change = json!([{ "key": "low", "value": "v" }]);
    assert_eq!(next_commit(&mut live).await.1, low_change);

    let mut resumed = client.watch(.., WatchOptions::after(before)).await.unwrap();
    let changes = next_changes(&mut resumed).await;
    assert_eq!(changes.len(), 1, "{changes:?}");

    assert_scans_skip_records(&client).await;
    assert_eq!(success(&api.get("/v1/kv?count=true").await)["count"], 2);

    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("pairs.jsonl");
    let keyspace = if config == API_V2 {
        " --keyspace DEFAULT"
    } else {
        ""
    };
    ctl(&server, &format!("export {}{keyspace}", file.display()));

    assert_eq!(std::fs::read_to_string(file).unwrap().lines().count(), 2);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn raw_export_has_no_long_record() {
    let (mut server, api) = start("").await;
    api.put("short", [b'v'; 200]).await;

    let get = json!({ "get": { "key": "short" } });
    let body = json!({ "success": [get, get, { "delete": { "key": "none" } }] }).to_string();
    let headers = [("Idempotency-Key", "once")];
    success(&api.send("POST /v1/txn", &headers, body.as_bytes()).await);

    assert_eq!(ctl(&server, "export - --raw --format jsonl"), "");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn region_with_only_records_looks_empty() {
    let (mut server, api) = start_with_one_region().await;
    let client = connect(&server).await;

    // The right half keeps the id.
    let region_id = Wire::connect(&server).await.ctx().region_id;
    for suffix in [b"a", b"e", b"z"] {
        let key = hex::encode([reserved::PREFIX, suffix].concat());
        ctl(&server, &format!("--hex split-region {region_id} {key}"));
    }
    let first = success(&put_once(api).await);
    api.put(HIGH_PATH, "v").await;

    assert_scans_skip_records(&client).await;

    assert_eq!(success(&put_once(api).await), first);
    api.outlive(1).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn request_cannot_name_a_record() {
    let (mut server, api) = start("").await;
    let path: String = reserved::PREFIX
        .iter()
        .map(|byte| format!("%{byte:02x}"))
        .collect();

    for method in ["GET", "PUT", "DELETE"] {
        let response = api
            .send(&format!("{method} /v1/kv/{path}d"), &[], b"")
            .await;
        assert_fails(&response, 400, "invalid_request");
    }
    server.stop().await.unwrap();
}

const TIKV_VERSION: &str = "8.5.5";

/// Makes PD believe in a second store, with this version.
async fn register_store(server: &TikvServer, version: &str) {
    let cluster_id = Wire::connect(server).await.ctx().cluster_id;

    let mut request = PutStoreRequest::default();
    request.mut_header().set_cluster_id(cluster_id);

    let store = request.mut_store();
    store.set_id(1_000_000);
    store.set_address(free_address().to_string());
    store.set_version(version.to_owned());

    let response = pd_client(server).put_store(&request).unwrap();
    assert!(!response.get_header().has_error(), "{response:?}");
}

#[tokio::test]
async fn no_record_is_written_beside_a_store_that_would_show_it() {
    let (mut server, api) = start("").await;
    let put_with_ttl = async || api.send("PUT /v1/kv/key?ttl=3600", &[], b"").await;

    register_store(&server, TIKV_VERSION).await;
    assert_fails(&put_with_ttl().await, 503, "unavailable");

    let headers = [("Idempotency-Key", "once")];
    let response = api.send("PUT /v1/kv/key", &headers, b"").await;
    assert_fails(&response, 503, "unavailable");

    assert_fails(&api.get("/v1/kv/key").await, 404, "key_not_found");
    api.put("plain", "").await;

    register_store(&server, "8.5.5+raft.5").await;
    success(&put_with_ttl().await);

    register_store(&server, TIKV_VERSION).await;
    let status = async || put_with_ttl().await.status;
    poll_until(DOWNGRADE_TIMEOUT, status, |status| *status == 503).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn range_deletion_of_all_keys_leaves_the_records() {
    let (mut server, api) = start_with_one_region().await;
    let first = success(&put_once(api).await);
    api.put(HIGH_PATH, "v").await;

    let mut request = DeleteRangeRequest::default();
    request.set_end_key(vec![0xff; 4]);
    let response = Wire::connect(&server).await.call(request).await;
    assert_eq!(response, Default::default());

    assert_eq!(success(&put_once(api).await), first);
    assert_eq!(success(&api.get("/v1/kv").await)["items"], json!([]));
    server.stop().await.unwrap();
}

/// With its old deadline and the flashback's version, the key would be deleted.
#[tokio::test]
async fn flashback_brings_back_no_record() {
    let (mut server, api) = start_with_one_region().await;
    let client = connect(&server).await;

    api.put_with_ttl("key", 2).await;
    let version = api.put("key", "lasting").await;
    api.outlive(2).await;
    api.put("key", "mistake").await;

    let wire = Wire::connect(&server).await;
    let start_ts = client.timestamp().await.unwrap().into_inner();

    let mut prepare = PrepareFlashbackToVersionRequest::default();
    prepare.set_version(version);
    prepare.set_start_ts(start_ts);
    assert_eq!(wire.call(prepare).await, Default::default());

    let mut flashback = FlashbackToVersionRequest::default();
    flashback.set_version(version);
    flashback.set_start_ts(start_ts);
    flashback.set_commit_ts(client.timestamp().await.unwrap().into_inner());
    assert_eq!(wire.call(flashback).await, Default::default());

    api.outlive(2).await;
    assert_eq!(api.get("/v1/kv/key").await.body, "lasting");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn restore_brings_back_keys_without_their_ttl() {
    let (mut source, source_api) = start("").await;
    let (mut target, target_api) = start("").await;

    let home = tempfile::tempdir().unwrap();
    let backup = home.path().join("backup").display().to_string();

    success(&put_once(source_api).await);
    ctl(&source, &format!("backup {backup}"));

    // Its own records leave the target empty.
    let headers = [("Idempotency-Key", "other")];
    success(&target_api.send("DELETE /v1/kv/none", &headers, b"").await);
    assert!(ctl(&target, &format!("restore {backup}")).contains("the checksum matches"));

    let gateway = client::Gateway(connect(&target).await);
    let ts = gateway.0.timestamp().await.unwrap();
    let snapshot = gateway.snapshot_with_reserved_keys(ts);
    let pairs: Vec<client::Pair> = snapshot.scan(..).try_collect().await.unwrap();

    // The restored key, and the target's own outcome with its deadline.
    assert_eq!(pairs.len(), 3, "{pairs:?}");
    assert_eq!(target_api.get("/v1/kv/low").await.body, "v");

    source.stop().await.unwrap();
    target.stop().await.unwrap();
}
