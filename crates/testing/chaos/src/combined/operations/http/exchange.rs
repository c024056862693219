//! Sends the requests of one operation, and records their responses in the history.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::Value as Json;
use test_cluster::Response;
use tokio::net::TcpStream;

use crate::combined::history::{Content, Order, Outcome, Read, Write};
use crate::combined::layout::{Key, Span, Value};
use crate::combined::operations::{HTTP_SOURCE, Operation, application};
use crate::combined::world::{Snapshot, World};

/// The statuses that no fault explains.
const STATUSES_OF_BAD_REQUESTS: [u16; 5] = [400, 403, 405, 413, 422];
const OUTCOME_UNKNOWN: u16 = 504;
pub(super) const NOT_FOUND: u16 = 404;

/// The values of some rows.
pub(super) type Rows = BTreeMap<Key, Value>;

/// The requests of one operation.
pub(super) struct Exchange<'a> {
    pub(super) world: &'a World,
    /// From before the first request. It also keeps GC below all that they read.
    pub(super) before: Snapshot<'a>,
}

fn is_absent_key(response: &Response) -> bool {
    response.status == NOT_FOUND && json_of(response)["code"] == "key_not_found"
}

pub(super) fn bytes_of(data: &Json) -> Vec<u8> {
    match data.as_str() {
        Some(text) => text.into(),
        None => {
            let base64 = data["base64"].as_str().expect("data has one of two forms");
            STANDARD.decode(base64).expect("the base64 is valid")
        }
    }
}

pub(super) fn json_of(response: &Response) -> Json {
    serde_json::from_slice(&response.bytes).expect("the response is JSON")
}

pub(super) fn timestamp_of(document: &Json) -> u64 {
    let digits = document["timestamp"].as_str().expect("it has a timestamp");
    digits.parse().expect("a timestamp is a number")
}

impl<'a> Exchange<'a> {
    pub(super) async fn begin(world: &'a World) -> Exchange<'a> {
        let before = world.snapshot().await;
        Exchange { world, before }
    }

    /// Returns a server that accepts connections, so that few writes end as undetermined.
    pub(super) async fn pick_server(&self, rng: &mut StdRng) -> SocketAddr {
        let mut address = self.world.api_addresses[0];

        for _ in 0..self.world.api_addresses.len() {
            address = *self
                .world
                .api_addresses
                .choose(rng)
                .expect("there are servers");
            if TcpStream::connect(address).await.is_ok() {
                break;
            }
        }
        address
    }

    /// Returns a response with the status 200 or for an absent key, or else what a write has done.
    pub(super) async fn send(
        &self,
        server: SocketAddr,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Response, Outcome> {
        let tenant = &self.world.tenants.application;

        let (outcome, reason) = match tenant.request(server, method, path, headers, body).await {
            Ok(response) if response.status == 200 || is_absent_key(&response) => {
                return Ok(response);
            }
            Ok(response) if response.status == OUTCOME_UNKNOWN => {
                (Outcome::Undetermined, response.body)
            }
            Ok(response) => {
                if STATUSES_OF_BAD_REQUESTS.contains(&response.status) {
                    let violation = format!("{method} {path}: {}", response.body);
                    self.world.report_violation(violation);
                }
                (Outcome::Rejected, response.body)
            }
            Err(error) => (Outcome::Undetermined, format!("{error:#}")),
        };

        self.world.client.note_failure("the HTTP API", reason);
        Err(outcome)
    }

    pub(super) async fn check_real_time(&self, ts: u64) {
        let during = self.before.ts..=self.world.client.timestamp().await;

        if !during.contains(&ts) {
            let violation = format!("an HTTP request during {during:?} took effect at {ts}");
            self.world.report_violation(violation);
        }
    }

    pub(super) fn record_read(&self, span: &Span, ts: u64, rows: &Rows) {
        let read = Read {
            source: HTTP_SOURCE.to_owned(),
            span: span.clone(),
            ts,
            interval: self.world.since(self.before.requested),
            values: span.keys().map(|key| rows.get(&key).copied()).collect(),
        };
        self.world.history.lock().reads.push(read);
    }

    pub(super) fn record_row(&self, key: Key, ts: u64, value: Option<Value>) {
        let rows = Rows::from_iter(value.map(|value| (key, value)));
        self.record_read(&Span::of(key), ts, &rows);
    }

    /// Returns the commit timestamp if the write is applied.
    pub(super) async fn record_write(
        &self,
        contents: Vec<(Key, Content)>,
        result: Result<Response, Outcome>,
    ) -> Option<u64> {
        let world = self.world;
        let began = self.before.requested;
        let keys = BTreeSet::from_iter(contents.iter().map(|(key, _)| *key));

        let commit_ts = result.map(|response| timestamp_of(&json_of(&response)));
        if let Ok(commit_ts) = commit_ts {
            self.check_real_time(commit_ts).await;
            world.note_write(Operation::Http, keys.iter().copied(), began);
        }
        application::until_unlocked(world, application::client_of(world).await, &keys).await;

        let write = world
            .transaction_write(Operation::Http, began, self.before.ts, commit_ts, contents)
            .await;
        let mut history = world.history.lock();

        // The server retries conflicts, and those attempts may have left rollback records.
        if let Ok(commit_ts) = commit_ts {
            history.writes.push(Write {
                order: Order::CommitTs(self.before.ts..=commit_ts),
                outcome: Outcome::Rejected,
                ..write.clone()
            });
        }

        history.writes.push(write);
        commit_ts.ok()
    }
}
