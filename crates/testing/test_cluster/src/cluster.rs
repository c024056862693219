//! A three-server cluster in the default setup: each server has a PD member and a replica of every
//! region.

use std::net::SocketAddr;

use serde_json::Value;

use crate::{ServerBuilder, TikvServer, pd_api};

const SERVERS: usize = 3;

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

    /// Like [`start`](Self::start), with the servers that `builder` prepares.
    pub async fn start_from(builder: impl Fn() -> ServerBuilder) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster {
            servers: vec![builder().start().await?],
        };
        while cluster.servers.len() < SERVERS {
            cluster.add(builder()).await?;
        }

        pd_api::until_replicated(cluster.pd(), SERVERS).await?;
        Ok(cluster)
    }

    /// Like [`start_from`](Self::start_from), but only the first server has a PD member. So the
    /// failure of another one leaves PD alone.
    pub async fn start_with_one_pd(
        first: ServerBuilder,
        other: impl Fn() -> ServerBuilder,
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster {
            servers: vec![first.start().await?],
        };
        while cluster.servers.len() < SERVERS {
            let builder = other().pd_endpoints(cluster.pd().to_string());
            cluster.servers.push(builder.start().await?);
        }

        pd_api::until_replicated(cluster.pd(), SERVERS).await?;
        Ok(cluster)
    }

    /// Starts one more server, which joins the first.
    pub async fn add(&mut self, builder: ServerBuilder) -> anyhow::Result<()> {
        let server = builder.join(&self.servers[0]).start().await?;

        self.servers.push(server);
        Ok(())
    }

    /// Returns the address of the first server's PD member.
    pub fn pd(&self) -> SocketAddr {
        self.servers[0].pd_address()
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
            endpoints
                .iter()
                .position(|endpoint| url.ends_with(endpoint))
        };
        pd_api::until(self.pd(), "leader", named).await
    }
}
