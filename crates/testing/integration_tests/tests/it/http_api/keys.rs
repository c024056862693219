//! Gets, puts, deletes and lists.

use client::Client;
use futures::future::join_all;
use serde_json::{Value, json};
use test_cluster::TikvServer;
use test_tools::requests::{self, put};

use super::{assert_fails, ctl, keys_of, start, start_as, start_cluster, success, timestamp_of};
use crate::change_feed::{API_V2, create_keyspace};
use crate::wire::Wire;

#[tokio::test]
async fn keys_are_shared_with_transactional_clients() {
    let (mut server, api) = start("").await;
    let client = Client::connect(&server.pd_endpoints()[0]).await.unwrap();

    let version = api.put("a/b%20c+%FF", b"\x00\xff").await;
    let stored = client.get(b"a/b c+\xff").await.unwrap();
    assert_eq!(stored.as_deref(), Some(&b"\x00\xff"[..]));

    let page = success(&api.get("/v1/kv?prefix=a/").await);
    let item = json!({
        "key": { "base64": "YS9iIGMr/w==" },
        "value": { "base64": "AP8=" },
        "version": version.to_string(),
    });
    assert_eq!(page["items"], json!([item]));

    let mut transaction = client.begin().await.unwrap();
    transaction.put("empty", "").await.unwrap();
    let commit_ts = transaction.commit().await.unwrap().unwrap();

    let response = api.get("/v1/kv/empty").await;
    assert_eq!((response.status, response.body.as_str()), (200, ""));
    assert_eq!(response.header("etag"), format!("\"{commit_ts}\""));

    for _ in 0..2 {
        success(&api.send("DELETE /v1/kv/empty", &[], b"").await);
    }
    assert_fails(&api.get("/v1/kv/empty").await, 404, "key_not_found");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn preconditions_compare_and_swap() {
    let (mut server, api) = start("").await;
    let must_be_absent = [("If-None-Match", "*")];

    let created = api.send("PUT /v1/kv/k", &must_be_absent, b"first").await;
    let first_tag = created.header("etag");
    assert_eq!(
        first_tag,
        format!("\"{}\"", timestamp_of(&success(&created)))
    );

    let repeated = api.send("PUT /v1/kv/k", &must_be_absent, b"lost").await;
    assert_fails(&repeated, 412, "precondition_failed");

    let cached_tag = [("If-None-Match", first_tag)];
    let cached = api.send("GET /v1/kv/k", &cached_tag, b"").await;
    assert_eq!(cached.status, 304);

    let must_be_first = [("If-Match", first_tag)];
    success(&api.send("PUT /v1/kv/k", &must_be_first, b"second").await);
    for line in ["PUT /v1/kv/k", "DELETE /v1/kv/k", "PUT /v1/kv/absent"] {
        let response = api.send(line, &must_be_first, b"").await;
        assert_fails(&response, 412, "precondition_failed");
    }

    assert_eq!(api.get("/v1/kv/k").await.body, "second");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn server_retries_the_conflicts_of_one_key() {
    let (mut server, api) = start("").await;

    let puts = (0..32).map(|number| api.put("hot", format!("{number}")));
    let versions = join_all(puts).await;

    let (last, _) = versions
        .iter()
        .enumerate()
        .max_by_key(|(_, version)| **version)
        .unwrap();
    assert_eq!(api.get("/v1/kv/hot").await.body, last.to_string());
    server.stop().await.unwrap();
}

/// A slow put took its timestamp early. It must still commit above a put that has ended before a
/// get missed it, or a snapshot would show the two puts in the other order.
#[tokio::test]
async fn put_that_a_get_has_missed_commits_above_all_earlier_writes() {
    // The safe timestamp would raise the store's `max_ts` too.
    let builder = TikvServer::builder().config("resolved-ts.enable = false");
    let (mut server, api) = start_as(builder.one_region()).await;
    let client = Client::connect(&server.pd_endpoints()[0]).await.unwrap();
    let wire = Wire::connect(&server).await;

    let slow_start_ts = client.timestamp().await.unwrap().into_inner();

    // This stands for a commit on another store, of which this store knows nothing.
    client.timestamp().await.unwrap();
    let earlier_commit_ts = client.timestamp().await.unwrap().into_inner();

    assert_fails(&api.get("/v1/kv/slow").await, 404, "key_not_found");

    let mut slow_put = requests::prewrite([put("slow", "value")], slow_start_ts);
    slow_put.set_lock_ttl(0);
    slow_put.set_try_one_pc(true);

    let commit_ts = wire.call(slow_put).await.get_one_pc_commit_ts();
    assert!(commit_ts > earlier_commit_ts, "{commit_ts}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn concurrent_puts_are_each_stored_with_their_version() {
    let (mut server, api) = start("").await;
    let keys = Vec::from_iter((0..200).map(|number| format!("key-{number}")));

    let versions = join_all(keys.iter().map(|key| api.put(key, key))).await;

    for (key, version) in keys.iter().zip(versions) {
        let response = api.get(&format!("/v1/kv/{key}")).await;
        assert_eq!(response.body, *key);
        assert_eq!(response.header("etag"), format!("\"{version}\""));
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn pages_come_from_one_snapshot_on_any_server() {
    let (_cluster, apis) = start_cluster().await;
    let keys = Vec::from_iter((0..7).map(|number| format!("p/{number}")));

    for is_reverse in [false, true] {
        for key in keys.iter().map(String::as_str).chain(["p", "p0"]) {
            apis[0].put(key, "old").await;
        }

        let first_path = format!("/v1/kv?prefix=p/&limit=3&reverse={is_reverse}");
        let mut pages = vec![success(&apis[0].get(&first_path).await)];

        for key in &keys {
            success(
                &apis[0]
                    .send(&format!("DELETE /v1/kv/{key}"), &[], b"")
                    .await,
            );
        }
        while let Some(cursor) = pages[pages.len() - 1]["next"].as_str() {
            let path = format!("{first_path}&cursor={cursor}");
            pages.push(success(&apis[pages.len()].get(&path).await));
        }

        let mut listed = Vec::from_iter(pages.iter().flat_map(keys_of));
        if is_reverse {
            listed.reverse();
        }
        assert_eq!(listed, keys);
        assert_eq!(timestamp_of(&pages[2]), timestamp_of(&pages[0]));
    }

    let page = success(&apis[1].get("/v1/kv?start=p&end=p0&reverse=true").await);
    assert_eq!((keys_of(&page), &page["next"]), (vec!["p"], &Value::Null));
}

#[tokio::test]
async fn page_of_large_values_ends_early() {
    let (mut server, api) = start("").await;
    for key in ["a", "b", "c"] {
        api.put(key, vec![b'v'; 3 << 20]).await;
    }

    let first = success(&api.get("/v1/kv").await);
    assert_eq!(keys_of(&first), ["a", "b"]);

    let path = format!("/v1/kv?cursor={}", first["next"].as_str().unwrap());
    assert_eq!(keys_of(&success(&api.get(&path).await)), ["c"]);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn read_names_a_past_time() {
    let (mut server, api) = start("").await;
    let first = api.put("k", "first").await;
    let second = api.put("k", "second").await;

    assert_eq!(api.get(&format!("/v1/kv/k?at={first}")).await.body, "first");
    let page = success(&api.get(&format!("/v1/kv?at={}", second - 1)).await);
    assert_eq!(page["items"][0]["value"], "first");

    let before = api.get(&format!("/v1/kv/k?at={}", first - 1)).await;
    assert_fails(&before, 404, "key_not_found");

    for path in ["/v1/kv/k?at", "/v1/kv?at", "/v1/watch?after"] {
        let future = api.get(&format!("{path}=2200-01-01T00:00:00Z")).await;
        assert_fails(&future, 400, "invalid_request");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn keyspaces_are_separate() {
    let (mut server, api) = start(API_V2).await;
    create_keyspace(&server, r#"{"name":"shop"}"#).await;

    api.put("k", "default").await;
    api.put("k?keyspace=shop", "shop").await;

    assert_eq!(ctl(&server, "--keyspace shop txn get k").trim(), "shop");
    assert_eq!(api.get("/v1/kv/k?keyspace=DEFAULT").await.body, "default");

    for parameters in ["", "&reverse=true"] {
        let page = success(&api.get(&format!("/v1/kv?keyspace=shop{parameters}")).await);
        assert_eq!(keys_of(&page), ["k"]);
        assert_eq!(page["items"][0]["value"], "shop");
    }

    let unknown = api.get("/v1/kv/k?keyspace=shpo").await;
    assert_fails(&unknown, 404, "keyspace_not_found");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn cursor_fails_after_a_range_deletion_in_its_unread_keys() {
    let (server, api) = start("").await;
    for key in ["a/1", "a/2", "a/3"] {
        api.put(key, "v").await;
    }

    let first_page = success(&api.get("/v1/kv?prefix=a/&limit=1").await);
    let next_page = format!(
        "/v1/kv?prefix=a/&cursor={}",
        first_page["next"].as_str().unwrap()
    );

    super::ctl(&server, "unsafe-destroy-range b c --yes");
    success(&api.get(&next_page).await);

    super::ctl(&server, "unsafe-destroy-range a/3 b --yes");
    assert_fails(&api.get(&next_page).await, 410, "reset");

    let past = format!(
        "/v1/kv/a/3?at={}",
        first_page["timestamp"].as_str().unwrap()
    );
    assert_fails(&api.get(&past).await, 410, "reset");
}

#[tokio::test]
async fn read_at_a_time_of_day_has_no_later_write() {
    let (_server, api) = start("").await;
    let clock = runtime::Clock::system();
    api.put("k", "first").await;

    for round in 0..20 {
        let next_ms = clock.unix_millis() + 2;
        let path = format!("/v1/kv/k?at={next_ms}");

        let before = api.get(&path).await;
        assert_eq!(before.status, 200, "{}", before.body);

        api.put("k", round.to_string()).await;
        assert_eq!(api.get(&path).await.body, before.body);
    }
}

#[tokio::test]
async fn long_key_and_a_probe_get_plain_responses() {
    let (_server, api) = start("").await;
    api.put(&"k".repeat(7279), "v").await;

    let response = api
        .send(&format!("PUT /v1/kv/{}", "k".repeat(7280)), &[], b"v")
        .await;
    assert!(response.body.contains("7,279 bytes"), "{}", response.body);

    success(
        &api.send("GET /v1/health", &[("Host", "upstream")], b"")
            .await,
    );
}

#[tokio::test]
async fn large_values_after_small_ones_cost_a_list_about_its_page() {
    const LISTS: u64 = 8;
    const LARGE_VALUES: u64 = 64;
    const VALUE_BYTES: u64 = 1 << 20;

    // After these, the next batch has its greatest number of keys.
    let (server, api) = start("").await;
    for number in 0..42 {
        api.put(&format!("k/a{number}"), "v").await;
    }
    for number in 0..LARGE_VALUES {
        api.put(&format!("k/b{number}"), vec![b'v'; VALUE_BYTES as usize])
            .await;
    }
    let peak_before = server.peak_resident_bytes().unwrap();

    let lists = (0..LISTS).map(|_| api.get("/v1/kv?prefix=k/&limit=1000"));
    for response in futures::future::join_all(lists).await {
        assert_eq!(success(&response)["items"].as_array().unwrap().len(), 46);
    }

    let added_bytes = server
        .peak_resident_bytes()
        .unwrap()
        .saturating_sub(peak_before);
    assert!(
        added_bytes < LISTS * LARGE_VALUES * VALUE_BYTES / 3,
        "{added_bytes}"
    );
}
