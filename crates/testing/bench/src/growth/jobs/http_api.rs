//! Jobs of the HTTP API: TTLs, idempotency records and watches.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use test_cluster::{EventStream, Wait};

use super::{PREFIX, for_each_number, key};
use crate::growth::site::Site;

const PUTS_PER_TRANSACTION: usize = 100;
const EXPIRY_TIME_MAX: Duration = Duration::from_secs(120);
const DELIVERY_TIME_MAX: Duration = Duration::from_secs(60);

/// Puts the keys with the numbers below `count`.
async fn put_keys(site: &Site, count: usize, ttl_seconds: Option<u64>) -> anyhow::Result<()> {
    let put = |number: usize| match ttl_seconds {
        Some(ttl) => json!({"put": {"key": key(number), "value": "v", "ttl": ttl}}),
        None => json!({"put": {"key": key(number), "value": "v"}}),
    };
    let puts = Vec::from_iter((0..count).map(put));

    for batch in puts.chunks(PUTS_PER_TRANSACTION) {
        let body = json!({"success": batch}).to_string();
        let transaction = site.target.http("POST", "/v1/txn", &[], body.as_bytes());
        transaction.await?;
    }
    Ok(())
}

pub(super) async fn let_keys_expire(site: &Site, count: usize) -> anyhow::Result<()> {
    put_keys(site, count, Some(1)).await?;

    // The last keys expire last. So a list from the end passes few deleted keys until then.
    let last_key = format!("/v1/kv?prefix={PREFIX}&reverse=true&limit=1");
    let mut wait = Wait::up_to(EXPIRY_TIME_MAX);

    loop {
        let response = site.target.http("GET", &last_key, &[], b"").await?;
        let page: Value = serde_json::from_str(&response.body)?;
        if page["items"] == json!([]) {
            return Ok(());
        }

        ensure!(!wait.is_over(), "a key does not expire: {page}");
        wait.until_next_poll().await;
    }
}

pub(super) async fn put_idempotently(site: &Site, count: usize) -> anyhow::Result<()> {
    for_each_number(count, async |number| {
        let path = format!("/v1/kv/{}", key(number));
        let idempotency_key = number.to_string();
        let headers = [("Idempotency-Key", idempotency_key.as_str())];

        site.target.http("PUT", &path, &headers, b"v").await?;
        Ok(())
    })
    .await
}

pub(super) async fn watch_keys(site: &Site, count: usize) -> anyhow::Result<()> {
    let api = site.servers[0].api_address();

    let mut watches = Vec::new();
    for number in 0..count {
        let path = format!("/v1/watch?key={}", key(number));
        let mut watch = EventStream::open(api, &path, None).await?;

        // The watch has every change after its first event.
        until_event(&mut watch, "progress").await?;
        watches.push(watch);
    }

    put_keys(site, count, None).await?;

    for watch in &mut watches {
        until_event(watch, "changes").await?;
    }
    Ok(())
}

async fn until_event(watch: &mut EventStream, name: &str) -> anyhow::Result<()> {
    let delivery = async {
        while watch.next_event().await?.context("a watch has ended")?.name != name {}
        anyhow::Ok(())
    };

    let delivered = tokio::time::timeout(DELIVERY_TIME_MAX, delivery).await;
    delivered.with_context(|| format!("a watch sends no `{name}`"))?
}
