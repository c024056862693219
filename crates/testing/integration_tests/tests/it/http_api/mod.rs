//! The HTTP API of real servers. This file has the client that the tests share.

mod bad_input;
mod bulk_jobs;
mod examples;
mod expiry;
mod idempotency;
mod keys;
mod operations;
mod overload;
mod recipes;
mod records;
mod transactions;
mod watch;

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use test_cluster::{Cluster, Response, ServerBuilder, TikvServer, poll_until, request};

use crate::failures;

const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The API of one server.
#[derive(Clone, Copy)]
pub(crate) struct Api(pub(crate) SocketAddr);

/// Starts one server with the API, and with more of a configuration file.
async fn start(config: &str) -> (TikvServer, Api) {
    start_as(TikvServer::builder().config(config)).await
}

async fn start_with_one_region() -> (TikvServer, Api) {
    start_as(TikvServer::builder().one_region()).await
}

async fn start_as(builder: ServerBuilder) -> (TikvServer, Api) {
    let server = builder.with_api().start().await.unwrap();
    let api = Api(server.api_address());
    (server, api)
}

/// Starts three servers with the API.
async fn start_cluster() -> (Cluster, [Api; 3]) {
    let cluster = Cluster::start_with_api().await.unwrap();
    let apis = [0, 1, 2].map(|index| Api(cluster.servers[index].api_address()));
    (cluster, apis)
}

fn json_of(response: &Response) -> Value {
    assert_eq!(response.header("content-type"), "application/json");
    serde_json::from_str(&response.body).unwrap()
}

/// Returns the body of a response that must have the status 200.
#[track_caller]
pub(crate) fn success(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.body);
    json_of(response)
}

/// Returns the status and the code of an error.
fn failure(response: &Response) -> (u16, String) {
    let code = json_of(response)["code"].as_str().map(str::to_owned);
    (response.status, code.unwrap_or_default())
}

#[track_caller]
fn assert_fails(response: &Response, status: u16, code: &str) {
    let expected = (status, code.to_owned());
    assert_eq!(failure(response), expected, "{}", response.body);
}

pub(crate) fn timestamp_of(document: &Value) -> u64 {
    document["timestamp"].as_str().unwrap().parse().unwrap()
}

/// Returns the keys of a page or of a range.
fn keys_of(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["key"].as_str().unwrap()).collect()
}

/// Runs `tikv-ctl`, which must succeed, and returns its output.
fn ctl(server: &TikvServer, words: &str) -> String {
    let output = failures::ctl(&server.pd_endpoints(), words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Api {
    /// `line` is a method and a path, such as `GET /v1/kv`.
    pub(crate) async fn send(self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let (method, path) = line.split_once(' ').unwrap();
        request(self.0, method, path, headers, body).await.unwrap()
    }

    pub(crate) async fn get(self, path: &str) -> Response {
        self.send(&format!("GET {path}"), &[], b"").await
    }

    /// Returns the version.
    async fn put(self, key: &str, value: impl AsRef<[u8]>) -> u64 {
        let line = format!("PUT /v1/kv/{key}");
        timestamp_of(&success(&self.send(&line, &[], value.as_ref()).await))
    }

    /// Returns the version.
    async fn put_with_ttl(self, key: &str, ttl_secs: u64) -> u64 {
        self.put(&format!("{key}?ttl={ttl_secs}"), "expiring").await
    }

    pub(crate) async fn until_absent(self, key: &str) {
        let status = async || self.get(&format!("/v1/kv/{key}")).await.status;
        poll_until(EXPIRY_TIMEOUT, status, |status| *status == 404).await;
    }

    /// Returns when all deadlines within this many seconds have been reviewed.
    pub(crate) async fn outlive(self, ttl_secs: u64) {
        // The second key is in a later sweep than all that were due with the first.
        for ttl_secs in [ttl_secs, 1] {
            self.put_with_ttl("marker", ttl_secs).await;
            self.until_absent("marker").await;
        }
    }

    async fn txn(self, body: Value) -> Value {
        let body = body.to_string();
        success(&self.send("POST /v1/txn", &[], body.as_bytes()).await)
    }
}
