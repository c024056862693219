//! The operations of a transaction on counters and ranges, and lists without values.

use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use test_cluster::Response;
use tokio::time::Instant;

use super::{Api, assert_fails, keys_of, start, success};

/// The server retries conflicts for 10 s, less the backoff that would end after that time.
const CONFLICT_RETRY_MIN: Duration = Duration::from_secs(9);

impl Api {
    async fn try_operations(self, operations: Value) -> Response {
        let body = json!({ "success": operations }).to_string();
        self.send("POST /v1/txn", &[], body.as_bytes()).await
    }

    /// Returns the results.
    async fn run_operations(self, operations: Value) -> Value {
        success(&self.try_operations(operations).await)["results"].take()
    }

    /// Returns the results of operations that compete for their keys.
    ///
    /// On a slow machine, they can lose to the others until the server gives up. They have no
    /// effect then, and the documented response is to send them again.
    async fn run_contended(self, operations: Value) -> Value {
        loop {
            let sent_at = Instant::now();
            let response = self.try_operations(operations.clone()).await;

            if response.status != 409 {
                return success(&response)["results"].take();
            }
            assert!(sent_at.elapsed() > CONFLICT_RETRY_MIN, "{}", response.body);
        }
    }

    async fn count(self, parameters: &str) -> u64 {
        let page = success(&self.get(&format!("/v1/kv?count=true&{parameters}")).await);
        page["count"].as_u64().unwrap()
    }

    /// Puts the keys `item/0000` and so on.
    async fn put_items(self, count: usize) {
        let put = |number| json!({ "put": { "key": format!("item/{number:04}"), "value": "" } });

        for puts in Vec::from_iter((0..count).map(put)).chunks(100) {
            self.run_operations(json!(puts)).await;
        }
    }
}

#[tokio::test]
async fn concurrent_adds_each_get_a_sum_of_their_own() {
    let (mut server, api) = start("").await;

    let add = async |_| {
        let results = api.run_contended(json!([{ "add": { "key": "n", "delta": 2 } }]));
        results.await[0]["value"]
            .as_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let mut sums = join_all((0..48).map(add)).await;

    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter((2..=96).step_by(2)));
    assert_eq!(api.get("/v1/kv/n").await.body, "96");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn failed_operation_has_its_own_error_and_changes_nothing() {
    let (mut server, api) = start("").await;
    api.put("text", "seven").await;
    api.put("full", i64::MAX.to_string()).await;
    api.put_items(1001).await;

    let cases = [
        (
            json!({ "add": { "key": "text", "delta": 1 } }),
            422,
            "not_a_number",
        ),
        (
            json!({ "add": { "key": "full", "delta": 1 } }),
            422,
            "overflow",
        ),
        (
            json!({ "get_range": { "prefix": "item/" } }),
            413,
            "range_too_large",
        ),
        (
            json!({ "delete_range": { "prefix": "item/" } }),
            413,
            "range_too_large",
        ),
    ];
    for (operation, status, code) in cases {
        let operations = json!([{ "put": { "key": "before", "value": "" } }, operation]);
        assert_fails(&api.try_operations(operations).await, status, code);
    }
    assert_eq!(api.count("").await, 1003);

    let delete_most = json!([{ "delete_range": { "prefix": "item/", "limit": 1000 } }]);
    assert_eq!(
        api.run_operations(delete_most).await,
        json!([{ "deleted": 1000 }])
    );
    assert_eq!(api.count("prefix=item/").await, 1);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn range_sees_the_writes_before_it() {
    let (mut server, api) = start("").await;
    for key in ["a", "b", "y", "z"] {
        api.put(key, "old").await;
    }

    // Under API V1 the first split is between the keys that start with `r` and with `x`.
    let operations = json!([
        { "delete": { "key": "a" } },
        { "put": { "key": "c", "value": "new" } },
        { "get_range": { "end": "z" } },
        { "delete_range": { "start": "c", "limit": 2 } },
        { "get_range": { "prefix": "", "reverse": true } },
    ]);
    let response = api.txn(json!({ "success": operations })).await;
    let results = &response["results"];

    assert_eq!(keys_of(&results[2]), ["b", "c", "y"]);
    assert_eq!(results[2]["items"][1]["version"], response["timestamp"]);
    assert_eq!(results[3], json!({ "deleted": 2 }));
    assert_eq!(keys_of(&results[4]), ["z", "b"]);

    assert_eq!(keys_of(&success(&api.get("/v1/kv").await)), ["b", "z"]);
    server.stop().await.unwrap();
}

/// In any serial order, exactly one of the two finds the other's key.
#[tokio::test]
async fn range_has_every_key_that_is_inserted_before_the_commit() {
    let (mut server, api) = start("").await;

    for round in 0..50 {
        let read_and_insert = |name: &str| {
            api.run_operations(json!([
                { "get_range": { "prefix": format!("{round}/") } },
                { "put": { "key": format!("{round}/{name}"), "value": "" } },
            ]))
        };

        let (first, second) = join(read_and_insert("a"), read_and_insert("b")).await;
        let found = keys_of(&first[0]).len() + keys_of(&second[0]).len();
        assert_eq!(found, 1, "round {round}");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn consumers_of_a_queue_take_each_item_once() {
    const ITEMS: usize = 200;
    let (mut server, api) = start("").await;
    api.put_items(ITEMS).await;

    let head = json!({ "prefix": "item/", "limit": 1 });
    let consume = async |_| {
        let mut taken = Vec::new();
        loop {
            let pop = json!([{ "get_range": head }, { "delete_range": head }]);
            match keys_of(&api.run_contended(pop).await[0])[..] {
                [key] => taken.push(key.to_owned()),
                _ => return taken,
            }
        }
    };
    let mut taken = join_all((0..8).map(consume)).await.concat();

    taken.sort_unstable();
    assert_eq!(
        taken,
        Vec::from_iter((0..ITEMS).map(|number| format!("item/{number:04}")))
    );

    // The scans have learnt that these keys are deleted.
    api.put("item/0050", "again").await;
    assert_eq!(
        keys_of(&success(&api.get("/v1/kv?prefix=item/").await)),
        ["item/0050"]
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn lists_of_keys_and_counts_have_pages() {
    let (mut server, api) = start("").await;
    api.put_items(3).await;

    let cases = [
        (
            "keys_only=true",
            "keys",
            json!([["item/0000", "item/0001"], ["item/0002"]]),
        ),
        (
            "keys_only=true&reverse=true",
            "keys",
            json!([["item/0002", "item/0001"], ["item/0000"]]),
        ),
        ("count=true", "count", json!([2, 1])),
    ];
    for (parameters, field, expected) in cases {
        let path = format!("/v1/kv?limit=2&{parameters}");
        let first = success(&api.get(&path).await);

        let cursor = first["next"].as_str().unwrap();
        let second = success(&api.get(&format!("{path}&cursor={cursor}")).await);

        assert_eq!(json!([first[field], second[field]]), expected);
        assert_eq!(second["next"], Value::Null);
    }

    assert_eq!(api.count("prefix=other/").await, 0);
    assert_fails(
        &api.get("/v1/kv?count=true&keys_only=true").await,
        400,
        "invalid_request",
    );
    server.stop().await.unwrap();
}
