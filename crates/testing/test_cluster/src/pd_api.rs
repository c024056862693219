//! PD's HTTP API, as far as the set-up of a cluster needs it. TiKV's PD has the same paths.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::{Wait, request};

const TIMEOUT: Duration = Duration::from_secs(180);

/// Returns the document at a path below `/pd/api/v1/`.
pub async fn get(pd: SocketAddr, path: &str) -> anyhow::Result<Value> {
    call(pd, "GET", path, "").await
}

/// Posts a document to a path below `/pd/api/v1/`, and returns the response.
pub async fn post(pd: SocketAddr, path: &str, body: &Value) -> anyhow::Result<Value> {
    call(pd, "POST", path, &body.to_string()).await
}

async fn call(pd: SocketAddr, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
    let path = format!("/pd/api/v1/{path}");

    let response = request(pd, method, &path, &[], body.as_bytes()).await?;
    ensure!(response.status == 200, "{method} {path}: {}", response.body);

    serde_json::from_str(&response.body).with_context(|| format!("{method} {path}"))
}

/// Polls the document at `path` until `wanted` finds something in it.
pub async fn until<T>(
    pd: SocketAddr,
    path: &str,
    wanted: impl Fn(&Value) -> Option<T>,
) -> anyhow::Result<T> {
    let mut wait = Wait::up_to(TIMEOUT);

    loop {
        // PD fails some requests until the first store has bootstrapped the cluster.
        let document = get(pd, path).await;
        if let Some(found) = document.as_ref().ok().and_then(&wanted) {
            return Ok(found);
        }
        ensure!(!wait.is_over(), "{path} still returns {document:?}");
        wait.until_next_poll().await;
    }
}

/// Waits until there are regions, and each has this many voters, none of them pending.
pub async fn until_replicated(pd: SocketAddr, voters: usize) -> anyhow::Result<()> {
    let is_replicated = |region: &Value| {
        let peers = region["peers"].as_array().into_iter().flatten();
        let voter_count = peers.filter(|peer| peer["role_name"] == "Voter").count();

        voter_count == voters && region["pending_peers"].is_null()
    };

    until(pd, "regions", |document| {
        let regions = document["regions"].as_array()?;
        (!regions.is_empty() && regions.iter().all(is_replicated)).then_some(())
    })
    .await
}
