//! What fenced writes and a queue cost over HTTP, on one server.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use test_cluster::TikvServer;
use tokio::task::JoinHandle;

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::load::http;
use crate::sample::Sample;

const FENCING: &str = "http-fencing";
const QUEUE: &str = "http-queue";

const FENCED_WRITERS: usize = 48;
const FENCED_KEYS: u64 = 10_000;
const FENCING_GOAL: f64 = 2.0;

const DELETED_ITEMS: u64 = 1_000_000;
const QUEUED_ITEMS: u64 = 10;
/// The most operations that a transaction may have.
const ITEMS_PER_REQUEST: usize = 128;
const HEAD_READERS: usize = 8;
/// One item enters the queue and one leaves it at this interval.
const TURNOVER_INTERVAL: Duration = Duration::from_millis(10);
const QUEUE_GOAL: f64 = 3.0;

/// Starts a server, and returns it with its client.
fn start(lab: &Lab) -> anyhow::Result<(TikvServer, http::Client)> {
    let builder = TikvServer::builder().with_api();
    let server = lab.tokio.block_on(builder.start())?;

    let client = http::Client::new(vec![server.api_address()], Some(server.pid()))?;
    Ok((server, client))
}

fn transaction(body: &Value) -> Vec<u8> {
    http::request("POST", "/v1/txn", body.to_string().as_bytes())
}

fn put(key: &str) -> Value {
    json!({ "put": { "key": key, "value": "x" } })
}

/// Returns transactions that each compare one key and put another, or the same.
fn fenced_puts(count: u64, keys_of: impl Fn(u64) -> [String; 2]) -> Vec<Vec<u8>> {
    let fenced_put = |number| {
        let [compared_key, written_key] = keys_of(number);

        // The value is no number, so a failed comparison fails the run.
        transaction(&json!({
            "compare": [{ "key": compared_key, "value": "x" }],
            "success": [put(&written_key)],
            "failure": [{ "add": { "key": "fence/0", "delta": 1 } }],
        }))
    };
    (0..count).map(fenced_put).collect()
}

pub(super) fn fencing(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let count = lab.settings.amount(FENCED_KEYS);
    let (_server, client) = start(lab)?;

    let fence = |number| format!("fence/{number}");
    let work = |number| format!("job/{number}");

    let create =
        |number| transaction(&json!({ "success": [put(&fence(number)), put(&work(number))] }));
    client.send_each(&Vec::from_iter((0..count).map(create)))?;

    let shared = fenced_puts(count, |number| [fence(0), work(number)]);
    let shared = client.load("a shared key", shared, FENCED_WRITERS);

    let own = fenced_puts(count, |number| [fence(number), work(number)]);
    let own = client.load("a key of its own", own, FENCED_WRITERS);

    let written = fenced_puts(count, |number| [work(number), work(number)]);
    let written = client.load("the key that it puts", written, FENCED_WRITERS);

    let line_against = |baseline| {
        Line::new(
            FENCING,
            format!("CPU of a commit that compares a shared key ÷ {baseline}"),
        )
    };
    let with_goal = line_against("a key of its own").target(Target::AtMost(FENCING_GOAL));
    let without_goal = line_against("the key that it puts");

    Ok(vec![
        lab.compare(with_goal, &shared, &own, Sample::server_cpu_us_per_op)?,
        lab.compare(
            without_goal,
            &shared,
            &written,
            Sample::server_cpu_us_per_op,
        )?,
    ])
}

fn item_key(queue: &str, number: u64) -> String {
    format!("{queue}/{number:012}")
}

/// Fills a queue through which `deleted` items have passed, and returns the task that keeps it in
/// use. That ends only with an error.
fn start_queue(
    client: &http::Client,
    queue: &'static str,
    deleted: u64,
) -> anyhow::Result<JoinHandle<anyhow::Result<()>>> {
    let in_batches = |operations: Vec<Value>| {
        let batches = operations.chunks(ITEMS_PER_REQUEST);
        Vec::from_iter(batches.map(|batch| transaction(&json!({ "success": batch }))))
    };
    let delete = move |number| json!({ "delete": { "key": item_key(queue, number) } });

    let puts = (0..deleted + QUEUED_ITEMS).map(|number| put(&item_key(queue, number)));
    client.send_each(&in_batches(puts.collect()))?;
    client.send_each(&in_batches((0..deleted).map(delete).collect()))?;

    let turnover = (deleted..).map(move |head| {
        let operations = [put(&item_key(queue, head + QUEUED_ITEMS)), delete(head)];
        transaction(&json!({ "success": operations }))
    });

    let sending = http::send_paced(client.servers[0], turnover, TURNOVER_INTERVAL);
    Ok(client.event_loop.spawn(sending))
}

pub(super) fn queue(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let deleted = lab.settings.amount(DELETED_ITEMS);
    let (_server, client) = start(lab)?;

    let users = [
        start_queue(&client, "old", deleted)?,
        start_queue(&client, "new", 0)?,
    ];

    let read_head = |queue| {
        vec![http::request(
            "GET",
            &format!("/v1/kv?prefix={queue}/&limit=1"),
            b"",
        )]
    };

    // The first scan pays for the deleted keys, as the consumers would have done bit by bit.
    client.send_each(&read_head("old"))?;

    let old = client.load("an old queue", read_head("old"), HEAD_READERS);
    let new = client.load("a new queue", read_head("new"), HEAD_READERS);

    let what = format!("CPU to read a queue's head after {deleted} deletions ÷ a new queue");
    let line = Line::new(QUEUE, what).target(Target::AtMost(QUEUE_GOAL));
    let line = lab.compare(line, &old, &new, Sample::server_cpu_us_per_op)?;

    ensure!(
        !users.iter().any(JoinHandle::is_finished),
        "a write to a queue has failed"
    );
    Ok(vec![line])
}
