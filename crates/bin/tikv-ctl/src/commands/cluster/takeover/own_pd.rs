//! This project's PD during a move: the state of its servers, their metadata, and their fence.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use pd_takeover::Entries;
use serde_json::json;

use super::Context;
use crate::connect::pd_http::addr_of;
use crate::connect::status::{Request, Status};
use crate::connect::survey::{self, PdSelf};
use crate::flags::Target;

const METADATA_PATH: &str = "/pd/api/v1/admin/metadata";
const FENCE_PATH: &str = "/pd/api/v1/admin/fence";

/// How long each server may take to respond, after the first has.
const GRACE: Duration = Duration::from_secs(2);

/// The status code of a server that is not the leader.
const NOT_LEADER: u16 = 503;
/// The members have this long to elect one.
const ELECTION_MAX: Duration = Duration::from_secs(30);
const ELECTION_POLL: Duration = Duration::from_millis(200);

/// How much of the metadata a read needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// A server that is not fenced leaves out the values that may have secrets.
    ForChecks,
    /// The read fails unless the server is fenced.
    Whole,
}

/// The servers of `--pd` that respond.
pub(super) struct OwnPd<'a> {
    target: &'a Target,
    /// By address.
    servers: BTreeMap<String, PdSelf>,
}

impl<'a> OwnPd<'a> {
    pub(super) fn survey(target: &'a Target) -> anyhow::Result<OwnPd<'a>> {
        let servers = survey::pd_servers(target, &target.pd, GRACE)?;

        ensure!(
            !servers.is_empty(),
            "no pd-server responds at {}; check --pd",
            target.pd.join(",")
        );
        Ok(OwnPd { target, servers })
    }

    fn addresses(&self) -> impl Iterator<Item = &str> {
        self.target.pd.iter().map(|url| addr_of(url))
    }

    /// Returns the server that is to get the import. Fails unless all of `--pd` wait for one.
    pub(super) fn empty_server(&self) -> anyhow::Result<&str> {
        for address in self.addresses() {
            match self.servers.get(address) {
                None => bail!("no pd-server responds at {address}: start it, or check --pd"),
                Some(server) if server.awaits_import => {}
                Some(server) if server.fence.is_some() => bail!(
                    "{address} has the fenced data of an earlier move: stop all new pd-servers, \
                     and only then start them with empty data directories"
                ),
                Some(_) => bail!(
                    "{address} does not wait for a cluster: --pd must list pd-servers of this \
                     version, started with --wait-for-init and empty data directories"
                ),
            }
        }

        self.addresses().next().context("--pd is empty")
    }

    pub(super) fn is_serving(&self) -> bool {
        self.servers.values().any(|server| server.has_leader)
    }

    /// Returns whether one of the servers has this import.
    pub(super) fn has_copy(&self, copy_id: u64) -> bool {
        let mut servers = self.servers.values();

        servers.any(|server| server.copy_id == Some(copy_id))
    }

    /// Returns the address and the state of the server with the newest metadata of a cluster.
    pub(super) fn newest(
        &self,
        cluster_id: u64,
        copy_id: Option<u64>,
    ) -> anyhow::Result<(&str, &PdSelf)> {
        let mut holders = Vec::from_iter(&self.servers);
        holders.retain(|(_, server)| server.has_metadata);

        for (address, server) in &holders {
            // Its metadata would replace the last copy of the keyspaces and the safe points.
            ensure!(
                server.cluster_id != cluster_id || server.copy_id.is_some(),
                "{address} was recovered without the data of the takeover, so cluster \
                 {cluster_id} stays with it and cannot be handed back"
            );
            ensure!(
                server.cluster_id == cluster_id && server.copy_id == copy_id,
                "{address} is not the PD that has taken over cluster {cluster_id}; check --pd"
            );
        }

        let newest = holders.into_iter().max_by_key(|(_, server)| server.log);
        let (address, server) = newest.with_context(|| {
            format!(
                "cluster {cluster_id} was taken over, but no server of --pd has its data: check \
                 --pd, or if that data is lost, run tikv-ctl recover"
            )
        })?;
        Ok((address, server))
    }

    /// Returns the servers of `--pd` that respond, and have not joined the cluster.
    pub(super) fn without_metadata(&self) -> impl Iterator<Item = &String> {
        let servers = self.servers.iter();

        servers.filter_map(|(address, server)| (!server.has_metadata).then_some(address))
    }

    /// Gives an empty server its metadata, behind a fence with the token `copy_id`.
    pub(super) fn import(
        &self,
        address: &str,
        cluster_id: u64,
        copy_id: u64,
        entries: &Entries,
    ) -> anyhow::Result<()> {
        let as_hex = |(key, value)| [hex::encode(key), hex::encode(value)];
        let body = json!({
            "cluster-id": cluster_id,
            "copy-id": copy_id,
            "entries": Vec::from_iter(entries.iter().map(as_hex)),
        });

        let server = Status::new(self.target, address)?;
        let response = server.send(&Request::Post(Some(&body)), METADATA_PATH)?;
        response
            .map(drop)
            .map_err(|rejection| anyhow!("{address} has rejected the import: {rejection}"))
    }

    /// Reads the metadata of one server.
    pub(super) fn read_metadata(&self, address: &str, extent: Extent) -> anyhow::Result<Entries> {
        let server = Status::new(self.target, address)?;
        let is_whole = extent == Extent::Whole;
        let mut entries = Entries::new();

        loop {
            let after_last = entries
                .keys()
                .next_back()
                .map(|key| [key, &[0][..]].concat());
            let from = hex::encode(after_last.unwrap_or_default());
            let path = format!("{METADATA_PATH}?from={from}&whole={is_whole}");

            let body = server
                .send(&Request::Get, &path)?
                .map_err(|rejection| anyhow!("failed to read from {address}: {rejection}"))?;
            let page: Vec<[String; 2]> = serde_json::from_str(&body)?;

            if page.is_empty() {
                return Ok(entries);
            }
            for [key, value] in page {
                entries.insert(hex::decode(key)?, hex::decode(value)?);
            }
        }
    }

    /// Stops PD from serving. Returns the address of a server whose metadata is final.
    pub(super) async fn set_fence(
        &self,
        token: u64,
        context: &Context<'_>,
    ) -> anyhow::Result<&str> {
        self.change_fence(&Request::Post(None), token, context)
            .await
    }

    pub(super) async fn lift_fence(&self, token: u64, context: &Context<'_>) -> anyhow::Result<()> {
        self.change_fence(&Request::Delete, token, context)
            .await
            .map(drop)
    }

    /// Sends the request to one server after another, until the leader has it.
    async fn change_fence(
        &self,
        request: &Request<'_>,
        token: u64,
        context: &Context<'_>,
    ) -> anyhow::Result<&str> {
        let runtime = &context.runtime;
        let deadline = runtime.clock.now() + ELECTION_MAX;
        let path = format!("{FENCE_PATH}/{token}");

        while runtime.clock.now() < deadline {
            for address in self.servers.keys() {
                match Status::new(self.target, address)?.send(request, &path) {
                    Ok(Ok(_)) => return Ok(address),
                    Ok(Err(rejection)) if rejection.code != NOT_LEADER => {
                        bail!("{address} has not changed its fence: {rejection}")
                    }
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            runtime.timer.sleep(ELECTION_POLL).await;
        }

        bail!("no server of --pd leads its group: list all members, and start a quorum of them")
    }
}
