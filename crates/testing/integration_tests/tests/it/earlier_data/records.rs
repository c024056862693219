//! Opens a directory with the records of the HTTP API: the responses to requests with idempotency
//! keys, and the deadlines of keys with a TTL.

use serde_json::{Map, Value};
use test_cluster::TikvServer;
use txn_types::TimeStamp;

use super::{HTTP_RECORDS, extract, manifest_of};
use crate::http_api::{Api, success, timestamp_of};

async fn assert_repeats_response(api: Api, request: &Value) {
    let field = |name: &str| request[name].as_str().unwrap();

    let line = format!("{} {}", field("method"), field("path"));
    let headers = [("Idempotency-Key", field("idempotency-key"))];
    let response = api.send(&line, &headers, field("body").as_bytes()).await;

    let body: Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!(body, request["response"], "{line}");
    assert_eq!(request["status"], response.status, "{line}");
}

#[tokio::test]
async fn requests_repeat_their_responses_and_only_due_keys_expire() {
    let home = extract(HTTP_RECORDS);
    let manifest = manifest_of(home.path());

    let builder = TikvServer::builder().with_api();
    let mut server = builder.start_in(home).await.unwrap();
    let api = Api(server.api_address());

    for request in manifest["requests"].as_array().unwrap() {
        assert_repeats_response(api, request).await;
    }

    api.until_absent("short").await;
    api.until_absent("shortened").await;

    // A key that expires by mistake might follow those two only in a later sweep.
    api.outlive(1).await;

    let page = success(&api.get("/v1/kv").await);
    let mut pairs = Map::new();
    for item in page["items"].as_array().unwrap() {
        let key = item["key"].as_str().unwrap();
        pairs.insert(key.to_owned(), item["value"].clone());
    }

    // No TTL may exceed ten years, so from 2036 on this key is due as well.
    let has_long_key = pairs.remove("long").is_some();
    let now_ms = TimeStamp::new(timestamp_of(&page)).physical();
    let is_due = now_ms >= manifest["long-expires-at-ms"].as_u64().unwrap();
    assert!(has_long_key || is_due, "a key has expired early");

    // This also shows that no repeated request has taken effect again.
    assert_eq!(Value::Object(pairs), manifest["lasting"]);
    server.stop().await.unwrap();
}
