//! Requests to the HTTP API of a random server, as through a load balancer.
//!
//! Each response names a timestamp. The model checks the values at that timestamp, and
//! [`Exchange::check_real_time`] that it lies between the request and the response. Together that
//! is linearizability.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use integration_tests::{EventStream, Response, request};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value as Json, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::reads::parse_value;
use super::{HTTP_SOURCE, Operation, application};
use crate::POLL_INTERVAL;
use crate::combined::client::{BACKOFF, pause};
use crate::combined::history::{Content, Interval, NEVER, Order, Outcome, Read, Write, WritePath};
use crate::combined::layout::{Key, KeyMode, Span, Value};
use crate::combined::world::{Snapshot, World};

const KEYS_MAX: usize = 4;
const PAGE_ITEMS_MAX: usize = 40;
const WATCH_LENGTH_MAX: Duration = Duration::from_secs(6);
/// A watch moves to another server at one event in this many.
const EVENTS_PER_MOVE: u32 = 10;

/// The statuses that no fault explains.
const STATUSES_OF_BAD_REQUESTS: [u16; 4] = [400, 403, 405, 413];
const OUTCOME_UNKNOWN: u16 = 504;

enum Request {
    CompareAndSwap,
    Transaction,
    List,
    Watch,
}

/// A watch takes seconds, and so is rare.
const REQUEST_WEIGHTS: [(Request, u32); 4] = [
    (Request::CompareAndSwap, 8),
    (Request::Transaction, 7),
    (Request::List, 4),
    (Request::Watch, 1),
];

/// The values of some rows.
type Rows = BTreeMap<Key, Value>;

/// The requests of one operation.
struct Exchange<'a> {
    world: &'a World,
    /// From before the first request. It also keeps GC below all that they read.
    before: Snapshot<'a>,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    // The last release has no HTTP API.
    if world.release.is_running() {
        return;
    }

    let exchange = Exchange::begin(world).await;
    let table = world.client.layout.random_table(KeyMode::Txn, rng);

    let chosen = REQUEST_WEIGHTS.choose_weighted(rng, |(_, weight)| *weight);
    let (request, _) = chosen.expect("the weights are positive");

    match request {
        Request::CompareAndSwap => exchange.compare_and_swap(table.random_key(rng), rng).await,
        Request::Transaction => exchange.transact(rng).await,
        Request::List => {
            exchange.list(&table.random_span(rng), None, rng).await;
        }
        Request::Watch => {
            exchange.watch(&table.random_span(rng), rng).await;
        }
    }
}

fn bytes_of(data: &Json) -> Vec<u8> {
    match data.as_str() {
        Some(text) => text.into(),
        None => {
            let base64 = data["base64"].as_str().expect("data has one of two forms");
            STANDARD.decode(base64).expect("the base64 is valid")
        }
    }
}

fn json_of(response: &Response) -> Json {
    serde_json::from_slice(&response.bytes).expect("the response is JSON")
}

fn timestamp_of(document: &Json) -> u64 {
    let digits = document["timestamp"].as_str().expect("it has a timestamp");
    digits.parse().expect("a timestamp is a number")
}

fn range_parameters(span: &Span) -> String {
    format!("start={}&end={}%00", span.first(), span.last())
}

impl<'a> Exchange<'a> {
    async fn begin(world: &'a World) -> Exchange<'a> {
        let before = world.snapshot().await;
        Exchange { world, before }
    }

    /// Returns a server that accepts connections, so that few writes end as undetermined.
    async fn pick_server(&self, rng: &mut StdRng) -> SocketAddr {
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

    /// Returns a response with the status 200, or else what a write has done.
    async fn send(
        &self,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
        rng: &mut StdRng,
    ) -> Result<Response, Outcome> {
        let server = self.pick_server(rng).await;

        let (outcome, reason) = match request(server, method, path, headers, body).await {
            Ok(response) if response.status == 200 => return Ok(response),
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

    async fn check_real_time(&self, ts: u64) {
        let during = self.before.ts..=self.world.client.timestamp().await;

        if !during.contains(&ts) {
            let violation = format!("an HTTP request during {during:?} took effect at {ts}");
            self.world.report_violation(violation);
        }
    }

    fn record_read(&self, span: &Span, ts: u64, rows: &Rows) {
        let read = Read {
            source: HTTP_SOURCE.to_owned(),
            span: span.clone(),
            ts,
            interval: self.world.since(self.before.requested),
            values: span.keys().map(|key| rows.get(&key).copied()).collect(),
        };
        self.world.history.lock().reads.push(read);
    }

    fn record_row(&self, key: Key, ts: u64, value: Value) {
        let span = Span {
            table: key.table,
            rows: key.row..key.row + 1,
        };
        self.record_read(&span, ts, &Rows::from([(key, value)]));
    }

    /// Returns the commit timestamp if the write is applied.
    async fn record_write(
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

        let (outcome, commit_range, ended) = match commit_ts {
            Ok(commit_ts) => (Outcome::Applied, commit_ts..=commit_ts, world.now()),
            Err(Outcome::Undetermined) => (Outcome::Undetermined, self.before.ts..=u64::MAX, NEVER),
            Err(outcome) => {
                let now = world.client.timestamp().await;
                (outcome, self.before.ts..=now, world.now())
            }
        };

        let write = Write {
            operation: Operation::Http,
            path: WritePath::Transaction,
            interval: Interval { began, ended },
            order: Order::CommitTs(commit_range),
            outcome,
            contents,
        };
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

    /// Returns a lower bound of the commits of `key` that were acknowledged before this began.
    fn acknowledged_ts(&self, key: Key) -> u64 {
        let history = self.world.history.lock();

        let bound_of = |write: &Write| {
            let Order::CommitTs(range) = &write.order else {
                return None;
            };

            let is_earlier = write.interval.ended < self.before.requested;
            let has_key = || write.contents.iter().any(|(written, _)| *written == key);
            (write.outcome == Outcome::Applied && is_earlier && has_key()).then(|| *range.start())
        };
        history
            .writes
            .iter()
            .filter_map(bound_of)
            .max()
            .unwrap_or(0)
    }

    /// Gets a key, and puts it if it still has that version.
    async fn compare_and_swap(&self, key: Key, rng: &mut StdRng) {
        let world = self.world;
        let path = format!("/v1/kv/{key}");

        let found = self.send(("GET", &path), &[], b"", rng).await.ok();
        let old_value = found
            .as_ref()
            .and_then(|found| parse_value(world, key, &found.bytes));
        let (condition, tag) = match &found {
            Some(found) => ("If-Match", found.header("etag")),
            None => ("If-None-Match", "*"),
        };

        // A get has no timestamp of its own. No acknowledged write may be above its version.
        if let Some(value) = old_value {
            let version: u64 = tag.trim_matches('"').parse().expect("it is a version");
            self.record_row(key, version.max(self.acknowledged_ts(key)), value);
        }

        let value = world.random_value(key, rng);
        let body = world.client.layout.value(value);
        let result = self
            .send(("PUT", &path), &[(condition, tag)], &body, rng)
            .await;
        let commit_ts = self
            .record_write(vec![(key, Content::Put(value))], result)
            .await;

        // No other write may lie between the get and the put.
        if let (Some(commit_ts), Some(old_value)) = (commit_ts, old_value) {
            self.record_row(key, commit_ts - 1, old_value);
        }
    }

    /// Puts and deletes keys of several tables.
    async fn transact(&self, rng: &mut StdRng) {
        let layout = &self.world.client.layout;
        let count = rng.random_range(1..=KEYS_MAX);
        let random_key = |_| layout.random_table(KeyMode::Txn, rng).random_key(rng);
        let keys: BTreeSet<Key> = (0..count).map(random_key).collect();

        let mut contents = Vec::new();
        let mut operations = Vec::new();
        for key in keys {
            if rng.random_ratio(1, 4) {
                contents.push((key, Content::Delete));
                operations.push(json!({ "delete": { "key": key.to_string() } }));
                continue;
            }

            let value = self.world.random_value(key, rng);
            let data = json!({ "base64": STANDARD.encode(layout.value(value)) });
            contents.push((key, Content::Put(value)));
            operations.push(json!({ "put": { "key": key.to_string(), "value": data } }));
        }

        let body = json!({ "success": operations }).to_string();
        let result = self
            .send(("POST", "/v1/txn"), &[], body.as_bytes(), rng)
            .await;
        self.record_write(contents, result).await;
    }

    /// Applies an item of a page, or a change of a watch. Returns its key.
    fn apply(&self, span: &Span, rows: &mut Rows, pair: &Json) -> Option<Key> {
        let Some(key) = span.keys().find(|key| pair["key"] == key.to_string()) else {
            let violation = format!("HTTP has returned {} for {span:?}", pair["key"]);
            self.world.report_violation(violation);
            return None;
        };

        match &pair["value"] {
            Json::Null => rows.remove(&key),
            data => rows.insert(key, parse_value(self.world, key, &bytes_of(data))?),
        };
        Some(key)
    }

    /// Reads a span in pages, each from another server. Returns `None` after a failure.
    async fn list(&self, span: &Span, at: Option<u64>, rng: &mut StdRng) -> Option<Rows> {
        let limit = rng.random_range(1..=PAGE_ITEMS_MAX);
        let is_reverse: bool = rng.random();
        let range = range_parameters(span);
        let first_path = format!("/v1/kv?{range}&limit={limit}&reverse={is_reverse}");

        let mut path = at.map_or(first_path.clone(), |ts| format!("{first_path}&at={ts}"));
        let mut rows = Rows::new();
        let mut keys = Vec::new();

        let ts = loop {
            let page = json_of(&self.send(("GET", &path), &[], b"", rng).await.ok()?);
            for item in page["items"].as_array().expect("a page has items") {
                keys.push(self.apply(span, &mut rows, item)?);
            }

            match page["next"].as_str() {
                Some(cursor) => path = format!("{first_path}&cursor={cursor}"),
                None => break timestamp_of(&page),
            }
        };

        if is_reverse {
            keys.reverse();
        }
        if !keys.is_sorted_by(|left, right| left < right) {
            self.world
                .report_violation(format!("{first_path} has returned {keys:?}"));
        }
        self.check_real_time(ts).await;
        self.record_read(span, ts, &rows);
        Some(rows)
    }

    /// Keeps a replica of a span, which goes into the history at each event. Returns `None` after a
    /// failure.
    async fn watch(&self, span: &Span, rng: &mut StdRng) -> Option<()> {
        let world = self.world;
        let end = world.now() + WATCH_LENGTH_MAX.mul_f64(rng.random());
        let path = format!("/v1/watch?{}", range_parameters(span));

        let mut position = None;
        let mut replica = None;

        while world.now() < end && !world.is_stopping() {
            let opened = EventStream::open(self.pick_server(rng).await, &path, position);
            let Ok(Ok(mut stream)) = timeout(WATCH_LENGTH_MAX, opened).await else {
                pause(BACKOFF).await;
                continue;
            };

            while world.now() < end {
                let event = match timeout(POLL_INTERVAL, stream.next_event()).await {
                    Ok(Ok(Some(event))) => event,
                    Ok(_) => break,
                    Err(_) => continue,
                };
                let Some(ts) = event.id else {
                    world
                        .client
                        .note_failure("an HTTP watch", event.data.to_string());
                    return None;
                };

                if event.name == "changes" && Some(ts) <= position {
                    world.report_violation(format!("an HTTP watch has gone back to {ts}"));
                }
                position = Some(ts);

                let rows = match &mut replica {
                    Some(rows) => rows,
                    None => replica.insert(self.list(span, position, rng).await?),
                };
                for change in event.data["changes"].as_array().into_iter().flatten() {
                    self.apply(span, rows, change)?;
                }
                self.record_read(span, ts, rows);

                if rng.random_ratio(1, EVENTS_PER_MOVE) {
                    break;
                }
            }
        }
        Some(())
    }
}
