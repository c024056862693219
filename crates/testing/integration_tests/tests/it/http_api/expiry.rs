//! Keys with a TTL.

use std::time::Duration;

use client::Deadline;
use serde_json::json;
use test_cluster::TikvServer;
use test_tools::requests::{self, put};
use txn_types::TimeStamp;

use super::watch::{next_commit, open};
use super::{
    Api, assert_fails, start, start_cluster, start_with_one_region, success, timestamp_of,
};
use crate::change_feed::protocol::{commit_lock, lock_key};
use crate::change_feed::{API_V2, connect, create_keyspace};
use crate::wire::Wire;

const DAY_MS: u64 = 86_400_000;

fn millis_between(earlier: u64, later: u64) -> u64 {
    TimeStamp::new(later).physical() - TimeStamp::new(earlier).physical()
}

#[tokio::test]
async fn renewed_key_is_deleted_a_whole_ttl_after_its_last_put() {
    let (mut server, api) = start("").await;
    let mut watch = open(api, "key=lock", None).await;

    let first = api.put_with_ttl("lock", 3).await;
    let tag = format!("\"{first}\"");
    let renewal = api
        .send("PUT /v1/kv/lock?ttl=4", &[("If-Match", &tag)], b"renewed")
        .await;
    let renewed = timestamp_of(&success(&renewal));

    assert_eq!(next_commit(&mut watch).await.0, first);
    assert_eq!(next_commit(&mut watch).await.0, renewed);

    let (deleted, changes) = next_commit(&mut watch).await;
    assert_eq!(changes, json!([{ "key": "lock", "value": null }]));
    assert!(millis_between(renewed, deleted) >= 4000);

    let past = api.get(&format!("/v1/kv/lock?at={}", deleted - 1)).await;
    assert_eq!(past.body, "renewed");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn later_version_does_not_expire() {
    let (mut server, api) = start("").await;
    let client = connect(&server).await;

    // Both write the same value again.
    api.put_with_ttl("a/http", 1).await;
    api.put("a/http", "expiring").await;

    api.put_with_ttl("a/native", 1).await;
    let put = client.transact(async |txn| txn.put("a/native", "expiring").await);
    put.await.unwrap();

    let operations = json!([
        { "put": { "key": "a/replaced", "value": "1", "ttl": 1 } },
        { "put": { "key": "a/replaced", "value": "2" } },
        { "put": { "key": "a/last", "value": "1" } },
        { "put": { "key": "a/last", "value": "2", "ttl": 1 } },
        { "put": { "key": "a/later", "value": "", "ttl": 3600 } },
    ]);
    api.txn(json!({ "success": operations })).await;
    api.outlive(1).await;

    let page = success(&api.get("/v1/kv?prefix=a/&keys_only=true").await);
    assert_eq!(
        page["keys"],
        json!(["a/http", "a/later", "a/native", "a/replaced"])
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn malformed_ttl_changes_nothing() {
    let (mut server, api) = start("").await;

    for line in [
        "PUT /v1/kv/a?ttl=0",
        "PUT /v1/kv/a?ttl=-1",
        "DELETE /v1/kv/a?ttl=1",
    ] {
        assert_fails(&api.send(line, &[], b"").await, 400, "invalid_request");
    }
    assert_fails(&api.get("/v1/kv/a").await, 404, "key_not_found");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn key_expires_after_a_restart_in_every_keyspace() {
    let (mut server, api) = start(API_V2).await;
    create_keyspace(&server, r#"{"name": "shop"}"#).await;

    api.put("key?keyspace=shop&ttl=3", "").await;
    api.put("key", "stays").await;
    server.kill().unwrap();
    server.restart().await.unwrap();

    api.until_absent("key?keyspace=shop").await;
    assert_eq!(api.get("/v1/kv/key").await.body, "stays");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn other_servers_expire_the_keys_of_a_dead_one() {
    let (mut cluster, [writer, reader, _]) = start_cluster().await;

    let put = |number| json!({ "put": { "key": format!("k{number:03}"), "value": "", "ttl": 3 } });
    for puts in Vec::from_iter((0..700).map(put)).chunks(100) {
        writer.txn(json!({ "success": puts })).await;
    }
    cluster.servers[0].kill().unwrap();

    for number in 0..700 {
        reader.until_absent(&format!("k{number:03}")).await;
    }
}

#[tokio::test]
async fn locked_key_holds_up_no_other_and_expires_when_it_is_free() {
    let (mut server, api) = start("").await;

    let put = |key| json!({ "put": { "key": key, "value": "", "ttl": 3 } });
    let puts = json!([put("a"), put("locked"), put("z")]);
    api.txn(json!({ "success": puts })).await;

    let start_ts = api.put("clock", "").await;
    let wire = Wire::connect(&server).await;
    lock_key(&wire, "locked", start_ts, DAY_MS).await;

    api.until_absent("a").await;
    api.until_absent("z").await;

    // Its record has moved back in the queue by now, and must still name its version.
    api.outlive(1).await;
    super::ctl(&server, &format!("abort-txn {start_ts}"));

    api.until_absent("locked").await;
    server.stop().await.unwrap();
}

/// Prewrites a key and its deadline, as a server does that then fails. Returns the start timestamp.
async fn prewrite_with_ttl(server: &TikvServer, key: &str) -> u64 {
    let start_ts = Api(server.api_address()).put("clock", "").await;
    let now_ms = TimeStamp::new(start_ts).physical();

    let deadline = Deadline::new(key.as_bytes(), Duration::from_secs(1), now_ms);
    let record_key = [&Deadline::record_prefix(now_ms), key.as_bytes()].concat();

    let mutations = [put(key, ""), put(record_key, deadline.encode())];
    let mut request = requests::prewrite(mutations, start_ts);
    request.set_lock_ttl(DAY_MS);
    Wire::connect(server).await.serve(request).await;
    start_ts
}

#[tokio::test]
async fn locked_deadline_holds_up_no_other_and_counts_once_its_key_has_committed() {
    let (mut server, api) = start_with_one_region().await;

    prewrite_with_ttl(&server, "stuck").await;
    let start_ts = prewrite_with_ttl(&server, "committed").await;
    api.outlive(1).await;

    let commit_ts = api.put("clock", "").await;
    let wire = Wire::connect(&server).await;
    commit_lock(&wire, "committed", start_ts, commit_ts).await;

    api.until_absent("committed").await;
    server.stop().await.unwrap();
}
