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
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use test_cluster::{Response, TikvServer, Wait, binaries, request};

const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The API of one server.
#[derive(Clone, Copy)]
pub(crate) struct Api(pub(crate) SocketAddr);

/// Starts one server with the API, and with more of a configuration file.
async fn start(config: &str) -> (TikvServer, Api) {
    let builder = TikvServer::builder().with_api().config(config);
    let server = builder.start().await.unwrap();

    let api = Api(server.api_address());
    (server, api)
}

async fn start_with_one_region() -> (TikvServer, Api) {
    let builder = TikvServer::builder().with_api().one_region();
    let server = builder.start().await.unwrap();

    let api = Api(server.api_address());
    (server, api)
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

/// Runs `tikv-ctl`, which must succeed, and returns its output.
fn ctl(server: &TikvServer, words: &str) -> String {
    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    command.args(["--pd", &server.pd_endpoints().join(",")]);

    let output = command.args(words.split(' ')).output().unwrap();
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
        let mut wait = Wait::up_to(EXPIRY_TIMEOUT);

        while self.get(&format!("/v1/kv/{key}")).await.status != 404 {
            wait.pause(format!("{key} has not expired")).await;
        }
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
