//! A three-server cluster in the default setup: each server has a PD member and a replica of every
//! region.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use test_tools::tier::time_limit;
use tokio::time::{Instant, interval};

use crate::{ServerBuilder, TikvServer, get};

const SERVERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Three servers that form one cluster. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    /// The servers. The second and third have joined the first.
    pub servers: Vec<TikvServer>,
}

impl Cluster {
    /// Starts the servers and waits until the cluster tolerates the failure of any one.
    pub async fn start() -> anyhow::Result<Cluster> {
        Cluster::start_from(TikvServer::builder).await
    }

    /// Like [`start`](Self::start), with the HTTP API on every server.
    pub async fn start_with_api() -> anyhow::Result<Cluster> {
        Cluster::start_from(|| TikvServer::builder().with_api()).await
    }

    async fn start_from(builder: fn() -> ServerBuilder) -> anyhow::Result<Cluster> {
        let mut servers = vec![builder().start().await?];
        while servers.len() < SERVERS {
            servers.push(builder().join(&servers[0]).start().await?);
        }
        let cluster = Cluster { servers };
        let is_whole = |region: &Value| {
            let peers = region["peers"].as_array().into_iter().flatten();
            peers.filter(|peer| peer["role_name"] == "Voter").count() == SERVERS
        };
        let all_replicated = |output: &Value| {
            output["regions"]
                .as_array()?
                .iter()
                .all(is_whole)
                .then_some(())
        };
        cluster.until("/pd/api/v1/regions", all_replicated).await?;
        Ok(cluster)
    }

    /// Returns the endpoints of all PD members, in the format that clients take.
    pub fn pd_endpoints(&self) -> Vec<String> {
        self.servers
            .iter()
            .flat_map(TikvServer::pd_endpoints)
            .collect()
    }

    /// Returns the index of the server that hosts the PD leader. All servers must be running.
    pub async fn pd_leader(&self) -> anyhow::Result<usize> {
        let endpoints = self.pd_endpoints();
        let named = |output: &Value| {
            let url = output["client_urls"][0].as_str()?;
            endpoints.iter().position(|it| url.ends_with(it))
        };
        self.until("/pd/api/v1/leader", named).await
    }

    /// Polls the first PD member until its response has the wanted value.
    async fn until<T>(
        &self,
        path: &str,
        wanted: impl Fn(&Value) -> Option<T>,
    ) -> anyhow::Result<T> {
        let pd = self.pd_endpoints()[0].parse()?;
        let deadline = Instant::now() + time_limit(TIMEOUT);
        let mut ticks = interval(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            let output = get(pd, path).await.map(|response| response.body);
            let parsed = output
                .as_ref()
                .ok()
                .and_then(|it| serde_json::from_str(it).ok());
            if let Some(found) = parsed.as_ref().and_then(&wanted) {
                return Ok(found);
            }
            ensure!(Instant::now() < deadline, "{path} still returns {output:?}");
        }
    }
}
