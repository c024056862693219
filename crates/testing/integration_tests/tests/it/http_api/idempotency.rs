//! Writes with an `Idempotency-Key`.

use futures::future::join_all;
use serde_json::json;
use test_cluster::Response;

use super::{Api, assert_fails, start, start_cluster, success, timestamp_of};

const ADD: &str = r#"{"success": [{"add": {"key": "count", "delta": 1}}]}"#;

impl Api {
    async fn send_once(self, key: &str, line: &str, body: &str) -> Response {
        self.send(line, &[("Idempotency-Key", key)], body.as_bytes())
            .await
    }

    async fn create_once(self, key: &str) -> Response {
        let headers = [("Idempotency-Key", key), ("If-None-Match", "*")];
        self.send("PUT /v1/kv/lock", &headers, b"mine").await
    }
}

#[tokio::test]
async fn concurrent_repeats_on_all_servers_get_one_response() {
    let (mut cluster, apis) = start_cluster().await;

    for round in 1..=5 {
        let key = format!("add-{round}");
        let repeats = apis.iter().cycle().take(9);
        let responses = join_all(repeats.map(|api| api.send_once(&key, "POST /v1/txn", ADD))).await;

        let first = success(&responses[0]);
        assert_eq!(first["results"][0]["value"], round.to_string());
        assert_eq!(first["results"][0]["version"], first["timestamp"]);
        assert!(responses.iter().all(|other| success(other) == first));
    }

    // The repeat of a conditional put does not fail on its own write.
    let created = apis[0].create_once("create").await;
    cluster.servers[0].kill().unwrap();

    let repeated = apis[1].create_once("create").await;
    assert_eq!(success(&repeated), success(&created));
    assert_eq!(repeated.header("etag"), created.header("etag"));
    assert_eq!(apis[2].get("/v1/kv/count").await.body, "5");
}

#[tokio::test]
async fn repeat_of_a_failed_request_fails_although_it_could_now_succeed() {
    let (mut server, api) = start("").await;
    let version = api.put("lock", "theirs").await;
    api.put("count", "text").await;

    let put_and_add = r#"{"success": [{"put": {"key": "side", "value": ""}},
        {"add": {"key": "count", "delta": 1}}]}"#;
    let guarded = json!({
        "compare": [{ "key": "lock", "version": "0" }],
        "success": [{ "put": { "key": "side", "value": "" } }],
        "failure": [{ "get": { "key": "lock" } }],
    });
    let guarded = guarded.to_string();

    let send_all = async || {
        [
            api.create_once("create").await,
            api.send_once("add", "POST /v1/txn", put_and_add).await,
            api.send_once("guarded", "POST /v1/txn", &guarded).await,
        ]
    };

    let first = send_all().await;
    assert_fails(&first[0], 412, "precondition_failed");
    assert_fails(&first[1], 422, "not_a_number");
    assert_eq!(
        success(&first[2])["results"][0]["version"],
        version.to_string()
    );

    let deletes = json!([{ "delete": { "key": "lock" } }, { "delete": { "key": "count" } }]);
    api.txn(json!({ "success": deletes })).await;

    let contents = |response: Response| (response.status, response.body);
    assert_eq!(send_all().await.map(contents), first.map(contents));
    assert_eq!(success(&api.get("/v1/kv").await)["items"], json!([]));
    server.stop().await.unwrap();
}

#[tokio::test]
async fn key_of_another_request_is_rejected_and_changes_nothing() {
    let (mut server, api) = start("").await;
    let first = api.send_once("key", "PUT /v1/kv/lock", "mine").await;

    let others = [
        api.send_once("key", "PUT /v1/kv/lock", "other").await,
        api.send_once("key", "PUT /v1/kv/other", "mine").await,
        api.send_once("key", "PUT /v1/kv/lock?ttl=1", "mine").await,
        api.send_once("key", "DELETE /v1/kv/lock", "").await,
        api.send_once("key", "POST /v1/txn", ADD).await,
        api.create_once("key").await,
    ];
    for response in &others {
        assert_fails(response, 422, "idempotency_key_reused");
    }

    let empty = api.send_once("", "DELETE /v1/kv/lock", "").await;
    assert_fails(&empty, 400, "invalid_request");

    let version = timestamp_of(&success(&first)).to_string();
    assert_eq!(
        success(&api.get("/v1/kv").await)["items"],
        json!([{ "key": "lock", "value": "mine", "version": version }])
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn key_is_forgotten_after_its_time() {
    let (mut server, api) = start("api.idempotency-ttl = '1s'").await;
    api.send_once("key", "POST /v1/txn", ADD).await;

    api.outlive(1).await;

    let again = success(&api.send_once("key", "POST /v1/txn", ADD).await);
    assert_eq!(again["results"][0]["value"], "2");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn records_beyond_a_limit_are_refused_with_their_write() {
    let (mut server, api) = start("api.record-quota = '4KiB'").await;
    api.put("large", vec![b'x'; 1 << 20]).await;

    let get_and_add =
        r#"{"success": [{"get": {"key": "large"}}, {"add": {"key": "count", "delta": 1}}]}"#;
    let too_large = api.send_once("large", "POST /v1/txn", get_and_add).await;
    assert_fails(&too_large, 413, "too_large");

    let mut added = 0;
    let refusal = loop {
        let response = api.send_once(&added.to_string(), "POST /v1/txn", ADD).await;
        if response.status != 200 {
            break response;
        }

        added += 1;
        assert!(added < 100, "there is no quota");
    };
    assert_fails(&refusal, 429, "too_many_requests");
    assert_eq!(api.get("/v1/kv/count").await.body, added.to_string());

    // Neither a repeat nor a plain write needs a record.
    success(&api.send_once("0", "POST /v1/txn", ADD).await);
    api.put("plain", "").await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn request_that_uses_up_the_quota_gets_all_of_its_records() {
    let (mut server, api) = start("api.record-quota = '1KiB'").await;

    // The first record is the deadline, which contains the key.
    let line = format!("PUT /v1/kv/{}?ttl=60", "k".repeat(2000));
    success(&api.send_once("first", &line, "").await);

    let refusal = api.send_once("second", "PUT /v1/kv/a?ttl=60", "").await;
    assert_fails(&refusal, 429, "too_many_requests");
    server.stop().await.unwrap();
}
