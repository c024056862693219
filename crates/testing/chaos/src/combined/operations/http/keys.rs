//! Gets, puts, deletes and transactions.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{join, join_all};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value as Json, json};

use super::exchange::{Exchange, NOT_FOUND, bytes_of, json_of, timestamp_of};
use crate::combined::history::{Content, Outcome};
use crate::combined::layout::{Key, Table, Value};
use crate::combined::operations::reads::parse_value;

const GETS_MAX: usize = 16;
const CONCURRENT_WRITES_MAX: usize = 16;
const TRANSACTION_KEYS_MAX: usize = 4;

/// What a get has found.
#[derive(Clone, Copy)]
pub(super) struct Stored {
    /// 0 for an absent key.
    pub(super) version: u64,
    value: Option<Value>,
}

const ABSENT: Stored = Stored {
    version: 0,
    value: None,
};

pub(super) fn path_of(key: Key) -> String {
    format!("/v1/kv/{key}")
}

impl Exchange<'_> {
    /// Sends one get. Returns `None` after a failure.
    async fn fetch(&self, key: Key, rng: &mut StdRng) -> Option<Stored> {
        let server = self.pick_server(rng).await;
        let path = path_of(key);

        let response = self.send(server, ("GET", &path), &[], b"").await.ok()?;
        if response.status == NOT_FOUND {
            return Some(ABSENT);
        }

        let digits = response.header("etag").trim_matches('"');
        Some(Stored {
            version: digits.parse().expect("it is a version"),
            value: Some(parse_value(self.world, key, &response.bytes)?),
        })
    }

    /// Gets a key and records the result. The response does not name the timestamp of the read.
    pub(super) async fn get(&self, key: Key, rng: &mut StdRng) -> Option<Stored> {
        let stored = self.fetch(key, rng).await?;

        // The value was the latest from its version until the read, which is after the request.
        if stored.value.is_some() {
            let ts = stored.version.max(self.before.ts);
            self.record_row(key, ts, stored.value);
            return Some(stored);
        }

        // An absent key has no version. If a later get finds one from before the first request,
        // nothing has committed in between, so the key must have been absent at that request too.
        if let Some(later) = self.fetch(key, rng).await
            && later.value.is_some()
            && later.version <= self.before.ts
        {
            self.record_row(key, self.before.ts, None);
        }
        Some(stored)
    }

    pub(super) async fn get_several(&self, rng: &mut StdRng) {
        for key in self.world.random_keys(GETS_MAX, rng) {
            if self.get(key, rng).await.is_none() {
                return;
            }
        }
    }

    /// Puts or deletes a key without a precondition.
    pub(super) async fn write(&self, server: SocketAddr, key: Key, content: Content) {
        let (method, body) = match content {
            Content::Put(value) => ("PUT", self.world.client.layout.value(value)),
            Content::Delete => ("DELETE", Vec::new()),
            other => unreachable!("no request writes {other:?}"),
        };

        let result = self.send(server, (method, &path_of(key)), &[], &body).await;
        self.record_write(vec![(key, content)], result).await;
    }

    /// Sends several writes to one server at the same time, so that they share transactions. Their
    /// keys are in one table, and may repeat.
    pub(super) async fn write_at_once(&self, table: Table, rng: &mut StdRng) {
        let server = self.pick_server(rng).await;
        let count = rng.random_range(1..=CONCURRENT_WRITES_MAX);
        let keys = Vec::from_iter((0..count).map(|_| table.random_key(rng)));

        let write = |key: &Key| self.write(server, *key, self.world.random_content(*key, rng));
        join_all(keys.iter().map(write)).await;
    }

    /// Gets a key, and puts it if it still has that version.
    pub(super) async fn compare_and_swap(&self, key: Key, rng: &mut StdRng) {
        let Some(stored) = self.get(key, rng).await else {
            return;
        };

        let tag = format!("\"{}\"", stored.version);
        let precondition = match stored.value {
            Some(_) => ("If-Match", tag.as_str()),
            None => ("If-None-Match", "*"),
        };

        let value = self.world.random_value(key, rng);
        let body = self.world.client.layout.value(value);
        let server = self.pick_server(rng).await;
        let path = path_of(key);

        let result = self
            .send(server, ("PUT", &path), &[precondition], &body)
            .await;
        let contents = vec![(key, Content::Put(value))];

        // No other write may lie between the get and the put.
        if let Some(commit_ts) = self.record_write(contents, result).await {
            self.record_row(key, commit_ts - 1, stored.value);
        }
    }

    fn operation_of(&self, key: Key, content: Content) -> Json {
        let Content::Put(value) = content else {
            return json!({ "delete": { "key": key.to_string() } });
        };

        let data = json!({ "base64": STANDARD.encode(self.world.client.layout.value(value)) });
        json!({ "put": { "key": key.to_string(), "value": data } })
    }

    /// Checks a transaction whose comparison has failed, and which has read `key` instead.
    async fn check_failed_comparison(&self, key: Key, expected: Stored, response: &Json) {
        let item = &response["results"][0];
        let version = item["version"].as_str().unwrap_or("0");

        if version == expected.version.to_string() {
            let violation = format!("a comparison has failed, but {key} has the version {version}");
            self.world.report_violation(violation);
        }

        let value = match &item["value"] {
            Json::Null => None,
            data => parse_value(self.world, key, &bytes_of(data)),
        };
        let ts = timestamp_of(response);

        self.check_real_time(ts).await;
        self.record_row(key, ts, value);
    }

    /// Puts and deletes keys of several tables, if `compared_key` keeps its version. Half of the
    /// time another request writes that key meanwhile.
    pub(super) async fn transact(&self, compared_key: Key, rng: &mut StdRng) {
        let mut keys = self.world.random_keys(TRANSACTION_KEYS_MAX, rng);
        keys.remove(&compared_key);
        if keys.is_empty() {
            return;
        }

        let Some(compared) = self.get(compared_key, rng).await else {
            return;
        };
        let version = compared.version.to_string();
        let comparison = json!({ "key": compared_key.to_string(), "version": version });

        let mut contents = vec![(compared_key, Content::Lock(compared.value))];
        let mut operations = Vec::new();
        for key in keys {
            let content = self.world.random_content(key, rng);
            contents.push((key, content));
            operations.push(self.operation_of(key, content));
        }

        let body = json!({
            "compare": [comparison],
            "success": operations,
            "failure": [{ "get": { "key": compared_key.to_string() } }],
        });
        let body = body.to_string();
        let server = self.pick_server(rng).await;

        let transaction = async {
            let request = self.send(server, ("POST", "/v1/txn"), &[], body.as_bytes());
            let result = match request.await {
                Ok(response) if json_of(&response)["succeeded"] == false => {
                    self.check_failed_comparison(compared_key, compared, &json_of(&response))
                        .await;
                    Err(Outcome::Rejected)
                }
                other => other,
            };
            self.record_write(contents, result).await;
        };

        let rival_server = self.pick_server(rng).await;
        let rival = async {
            if rng.random() {
                let content = self.world.random_content(compared_key, rng);
                self.write(rival_server, compared_key, content).await;
            }
        };
        join(transaction, rival).await;
    }
}
