//! How late keys with a TTL are deleted, on three nodes.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Value, json};
use test_cluster::{Cluster, EventStream, TikvServer};
use txn_types::TimeStamp;

use super::failover::quantile;
use super::line::{Line, Target};
use crate::lab::Lab;
use crate::load::http;

const SCENARIO: &str = "http-expiry";

const KEYS: u64 = 100_000;
const KEYS_PER_REQUEST: usize = 128;
/// All keys are stored before the first expires.
const TTL_SECS_MIN: u64 = 30;
const KEYS_PER_SECOND: u64 = 2000;
const DELAY_SECS_GOAL: f64 = 2.0;

/// Reads the puts and the deletions of `count` keys, whose values are their TTLs. Returns the time
/// from each deadline to the deletion.
async fn delays(mut watch: EventStream, count: u64) -> anyhow::Result<Vec<Duration>> {
    let mut deadlines_ms = HashMap::new();
    let mut delays = Vec::new();

    while (delays.len() as u64) < count {
        let event = watch.next_event().await?.context("the watch has ended")?;
        if event.name == "error" {
            bail!("the watch has failed: {}", event.data);
        }

        let commit_ms = TimeStamp::new(event.id.unwrap_or_default()).physical();
        for change in event.data["changes"].as_array().into_iter().flatten() {
            let key = change["key"].to_string();

            if let Some(ttl_secs) = change["value"].as_str() {
                deadlines_ms.insert(key, commit_ms + 1000 * ttl_secs.parse::<u64>()?);
                continue;
            }

            let deadline_ms = deadlines_ms.remove(&key).context("a key was never put")?;
            ensure!(commit_ms >= deadline_ms, "{key} has expired early");
            delays.push(Duration::from_millis(commit_ms - deadline_ms));
        }
    }
    Ok(delays)
}

/// Puts the keys as fast as it can. Their TTLs differ by up to `spread_secs`.
fn measure(lab: &Lab, line: Line, spread_secs: u64) -> anyhow::Result<Line> {
    let count = lab.settings.amount(KEYS);
    let ttl_secs_min = lab.settings.amount(TTL_SECS_MIN).max(1);

    let cluster = lab.tokio.block_on(Cluster::start_with_api())?;
    let addresses = cluster.servers.iter().map(TikvServer::api_address);
    let client = http::Client::new(addresses.collect(), None)?;

    let put = |number: u64| {
        let ttl = ttl_secs_min + number % spread_secs;
        json!({ "put": { "key": format!("session/{number}"), "value": ttl.to_string(), "ttl": ttl } })
    };
    let request = |puts: &[Value]| {
        let body = json!({ "success": puts }).to_string();
        http::request("POST", "/v1/txn", body.as_bytes())
    };
    let puts = Vec::from_iter((0..count).map(put));
    let requests = Vec::from_iter(puts.chunks(KEYS_PER_REQUEST).map(request));

    let watch = EventStream::open(client.servers[0], "/v1/watch?prefix=session/", None);
    let watch = client.event_loop.block_on(watch)?;
    let delays = client.event_loop.spawn(delays(watch, count));

    client.send_each(&requests)?;
    let delays = client.event_loop.block_on(delays)??;

    let seconds_at = |part| {
        quantile(delays.clone(), part)
            .unwrap_or_default()
            .as_secs_f64()
    };
    let remark = format!(
        "median {:.2} s, longest {:.2} s",
        seconds_at(0.5),
        seconds_at(1.0)
    );
    Ok(line.value(seconds_at(0.99), "s").remark(remark))
}

pub(super) fn expiry(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let count = lab.settings.amount(KEYS);
    let line = |how| {
        Line::new(
            SCENARIO,
            format!("delay of an expiry, p99, among {count} keys {how}"),
        )
    };

    let steady = line("with different TTLs").target(Target::AtMost(DELAY_SECS_GOAL));
    Ok(vec![
        measure(lab, steady, count.div_ceil(KEYS_PER_SECOND))?,
        measure(lab, line("with the same TTL"), 1)?,
    ])
}
