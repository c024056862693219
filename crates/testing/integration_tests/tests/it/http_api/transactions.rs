//! `POST /v1/txn`.

use futures::future::join;
use serde_json::json;

use super::{ctl, start, success};

#[tokio::test]
async fn comparisons_choose_the_list_that_runs() {
    let (mut server, api) = start("").await;

    // Under API V1 the first split is between the keys that start with `r` and with `x`.
    let version = api.put("alice", "90").await.to_string();
    let transfer = json!({
        "compare": [{ "key": "alice", "version": version }, { "key": "zoe", "version": "0" }],
        "success": [
            { "get": { "key": "alice" } },
            { "delete": { "key": "alice" } },
            { "get": { "key": "alice" } },
            { "put": { "key": "zoe", "value": "90" } },
            { "get": { "key": "zoe" } },
        ],
        "failure": [{ "get": { "key": "zoe" } }],
    });

    let first = api.txn(transfer.clone()).await;
    let alice = json!({ "key": "alice", "value": "90", "version": version });
    let zoe = json!({ "key": "zoe", "value": "90", "version": first["timestamp"] });
    assert_eq!(first["succeeded"], true);
    assert_eq!(first["results"], json!([alice, null, null, null, zoe]));

    let second = api.txn(transfer).await;
    assert_eq!(second["succeeded"], false);
    assert_eq!(second["results"], json!([zoe]));

    assert_eq!(ctl(&server, "txn get zoe").trim(), "90");
    server.stop().await.unwrap();
}

/// Each of two transactions puts its own key if that of the other is absent.
#[tokio::test]
async fn compared_keys_allow_no_write_skew() {
    let (mut server, api) = start("").await;

    for round in 0..50 {
        let claim = |own: &str, other: &str| {
            api.txn(json!({
                "compare": [{ "key": format!("{other}/{round}"), "version": "0" }],
                "success": [{ "put": { "key": format!("{own}/{round}"), "value": "" } }],
            }))
        };

        let (first, second) = join(claim("a", "z"), claim("z", "a")).await;
        assert_ne!(first["succeeded"], second["succeeded"], "round {round}");
    }

    let page = success(&api.get("/v1/kv").await);
    assert_eq!(page["items"].as_array().unwrap().len(), 50);
    server.stop().await.unwrap();
}

/// In any serial order, exactly one of the two reads the other's key.
#[tokio::test]
async fn gets_take_effect_at_the_commit() {
    let (mut server, api) = start("").await;

    for round in 0..50 {
        let put_and_get = |own: &str, other: &str| {
            api.txn(json!({
                "success": [
                    { "put": { "key": format!("{own}/{round}"), "value": "" } },
                    { "get": { "key": format!("{other}/{round}") } },
                ],
            }))
        };

        let (first, second) = join(put_and_get("a", "z"), put_and_get("z", "a")).await;
        let found = [first, second].map(|response| response["results"][1].is_object());
        assert_ne!(found[0], found[1], "round {round}");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn comparison_keeps_the_version_of_its_key() {
    let (mut server, api) = start("").await;
    let version = api.put("lease", "mine").await;

    let fenced_write = json!({
        "compare": [{ "key": "lease", "version": version.to_string() }],
        "success": [{ "put": { "key": "data", "value": "" } }],
    });
    for _ in 0..3 {
        assert_eq!(api.txn(fenced_write.clone()).await["succeeded"], true);
    }

    let response = api.get("/v1/kv/lease").await;
    assert_eq!(response.header("etag"), format!("\"{version}\""));
    server.stop().await.unwrap();
}
