//! Moves the cluster to another PD under load, with the fence, the conversions and the import of
//! `tikv-ctl hand-back` and `take-over`.
//!
//! 1. PD is fenced, a server is killed, and the fence is lifted: a move that is undone.
//! 2. PD is fenced again. Its metadata is converted to the keys of TiKV's PD, and back.
//! 3. An empty `pd-server` imports the result, is killed, and has its fence lifted.
//! 4. The servers give up their PD data and join it. Then it leaves their group.
//!
//! The model tolerates no loss. It cannot notice a lost GC barrier, which the clients set again at
//! once, so step 3 compares that. TiKV's PD itself runs only in `tidb_tests`.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvproto::metapb;
use kvproto::mvccpb::KeyValue;
use pd_takeover::{Dump, Entries, Pause, export, import};
use protobuf::Message as _;
use rand::RngExt as _;
use runtime::Clock;
use serde_json::{Value, json};
use test_cluster::{Process, binaries, free_address};
use tokio::time::Instant;

use super::operations::Operation;
use super::pd::{BARRIER_ID, SAFE_POINTS_PATH};
use super::profile::GcWorker;
use super::{CATCH_UP_TIMEOUT, Run};
use crate::POLL_INTERVAL;
use crate::polling::pause;

const METADATA_PATH: &str = "/pd/api/v1/admin/metadata";
const MEMBER_NAME: &str = "importer";

/// The tokens of the three fences.
const UNDONE_MOVE: u64 = 1;
const OLD_PD: u64 = 2;
const COPY: u64 = 3;

/// TiKV's PD is new, so all its keys have one revision.
const REVISION: i64 = 1;

/// The timestamps that a move must not lower.
#[derive(Debug)]
struct GcPoints {
    safe_point: u64,
    /// That of the test's own clients.
    barrier: u64,
}

/// The cluster's PD is embedded, and so accepts a fence only with `force`.
fn fence_path(token: u64) -> String {
    format!("/pd/api/v1/admin/fence/{token}?force=true")
}

impl Run<'_> {
    pub(super) async fn move_pd(&mut self) -> anyhow::Result<()> {
        self.until_healthy().await?;
        let began = self.world.now();

        let old_pds = Vec::from_iter(self.cluster.servers.iter().map(|server| server.pd));
        self.fence_and_undo(&old_pds).await?;

        let (_, cluster) = self.ask(&old_pds, "GET", "/pd/api/v1/cluster", "").await?;
        let cluster_id = cluster["id"].as_u64().context("PD names no cluster id")?;

        let gc_before = self.gc_points(&old_pds).await?;

        let (leader, _) = self.ask(&old_pds, "POST", &fence_path(OLD_PD), "").await?;
        let entries = through_tikv_keys(&self.read_metadata(leader).await?, cluster_id)?;

        let (mut importer, new_pd) = self.import(cluster_id, &entries).await?;
        self.log("a pd-server has taken over");

        // No client knows its address, so only the import can have set these.
        let gc_after = self.gc_points(&[new_pd]).await?;
        ensure!(
            gc_after.safe_point >= gc_before.safe_point && gc_after.barrier >= gc_before.barrier,
            "the move has lowered {gc_before:?} to {gc_after:?}"
        );

        self.embed_pd(new_pd).await?;
        importer.kill()?;

        // An import leaves GC to a client.
        if self.world.profile.gc_worker == GcWorker::Pd {
            self.ask(&old_pds, "DELETE", "/pd/api/v1/gc/collector", "")
                .await?;
        }

        self.until_healthy().await?;
        self.world
            .note_activity_everywhere(Operation::PdMove, began);
        self.log("the servers embed the new PD");
        Ok(())
    }

    async fn fence_and_undo(&mut self, pds: &[SocketAddr]) -> anyhow::Result<()> {
        let path = fence_path(UNDONE_MOVE);
        self.ask(pds, "POST", &path, "").await?;

        let number = self.rng.random_range(0..pds.len());
        self.cluster.servers[number].process().kill()?;
        self.cluster.restart(number)?;
        self.ask(&[pds[number]], "GET", "/pd/api/v1/member/self", "")
            .await?;

        // The client asks the next member after each failure.
        for _ in pds {
            let timestamp = self.world.client.pd.timestamp().await;
            ensure!(timestamp.is_err(), "a fenced PD has given a timestamp");
        }

        self.ask(pds, "DELETE", &path, "").await?;
        self.log("a move of PD is undone");
        self.until_healthy().await
    }

    async fn gc_points(&self, pds: &[SocketAddr]) -> anyhow::Result<GcPoints> {
        let (_, listing) = self.ask(pds, "GET", SAFE_POINTS_PATH, "").await?;

        let mut services = listing["service_gc_safe_points"]
            .as_array()
            .into_iter()
            .flatten();
        let own = services.find(|service| service["service_id"] == BARRIER_ID);
        let barrier = own.and_then(|service| service["safe_point"].as_u64());

        Ok(GcPoints {
            safe_point: listing["gc_safe_point"].as_u64().unwrap_or(0),
            barrier: barrier.with_context(|| format!("PD has lost a GC barrier: {listing}"))?,
        })
    }

    async fn read_metadata(&self, pd: SocketAddr) -> anyhow::Result<Entries> {
        let mut entries = Entries::new();
        let mut from = String::new();

        loop {
            let path = format!("{METADATA_PATH}?from={from}");
            let (_, page) = self.ask(&[pd], "GET", &path, "").await?;
            let page: Vec<[String; 2]> = serde_json::from_value(page)?;

            let Some([last_key, _]) = page.last() else {
                return Ok(entries);
            };
            from = format!("{last_key}00");

            for [key, value] in page {
                entries.insert(hex::decode(key)?, hex::decode(value)?);
            }
        }
    }

    /// Returns a `pd-server` that serves from `entries`, and its client address.
    async fn import(
        &self,
        cluster_id: u64,
        entries: &Entries,
    ) -> anyhow::Result<(Process, SocketAddr)> {
        let home = self.cluster.servers[0].home().with_file_name(MEMBER_NAME);
        let client_address = free_address();
        let peer_address = free_address();

        let as_hex = |(key, value)| [hex::encode(key), hex::encode(value)];
        let body = json!({
            "cluster-id": cluster_id,
            "copy-id": COPY,
            "entries": Vec::from_iter(entries.iter().map(as_hex)),
        });

        let mut process = self.start_pd_server(&home, client_address, peer_address)?;
        self.ask(&[client_address], "POST", METADATA_PATH, &body.to_string())
            .await?;

        process.kill()?;
        process = self.start_pd_server(&home, client_address, peer_address)?;
        self.ask(&[client_address], "DELETE", &fence_path(COPY), "")
            .await?;

        Ok((process, client_address))
    }

    fn start_pd_server(
        &self,
        home: &Path,
        client_address: SocketAddr,
        peer_address: SocketAddr,
    ) -> anyhow::Result<Process> {
        let tls_files = self.world.tenants.node.files();
        let scheme = if tls_files.is_empty() {
            "http"
        } else {
            "https"
        };

        let mut command = Command::new(binaries::pd_server()?);
        command.arg("--data-dir").arg(home).args([
            "--wait-for-init".to_owned(),
            format!("--name={MEMBER_NAME}"),
            format!("--client-urls={scheme}://{client_address}"),
            format!("--peer-urls={scheme}://{peer_address}"),
            format!("--initial-cluster={MEMBER_NAME}={scheme}://{peer_address}"),
        ]);

        for (flag, (_, path)) in ["--cacert", "--cert", "--key"].into_iter().zip(tls_files) {
            command.arg(flag).arg(path);
        }
        Process::spawn_command("pd-server", command, &home.with_extension("log"))
    }

    /// Has the servers join the group of `new_pd`, and then removes that member.
    async fn embed_pd(&mut self, new_pd: SocketAddr) -> anyhow::Result<()> {
        for server in &mut self.cluster.servers {
            server.process().kill()?;

            for name in ["pd", "pd-member"] {
                let directory = server.data_directory().join(name);
                if directory.exists() {
                    fs::remove_dir_all(directory)?;
                }
            }
        }

        let mut endpoints = self.cluster.pd_endpoints();
        endpoints.push(new_pd.to_string());
        for number in 0..self.cluster.servers.len() {
            self.cluster.join(number, &endpoints)?;
        }

        // PD rejects the removal until the new members have caught up.
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            self.cluster.check_running()?;

            let output = self.cluster.ctl(&["members", "remove", MEMBER_NAME])?;
            if output.status.success() {
                return Ok(());
            }

            ensure!(Instant::now() < deadline, "the member stays: {output:?}");
            pause(POLL_INTERVAL).await;
        }
    }

    /// Sends a request to one PD after another, until one accepts it. Returns that PD and the body.
    async fn ask(
        &self,
        pds: &[SocketAddr],
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(SocketAddr, Value)> {
        let admin = &self.cluster.admin;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;

        loop {
            for &pd in pds {
                match admin.request(pd, method, path, &[], body.as_bytes()).await {
                    Ok(response) if response.status == 200 => {
                        return Ok((pd, serde_json::from_str(&response.body)?));
                    }
                    failure => ensure!(Instant::now() < deadline, "{method} {path}: {failure:?}"),
                }
            }
            pause(POLL_INTERVAL).await;
        }
    }
}

/// Returns what is left of the metadata after a hand-back to a new PD of TiKV, and a takeover.
fn through_tikv_keys(entries: &Entries, cluster_id: u64) -> anyhow::Result<Entries> {
    let now = i64::try_from(Clock::system().unix_millis() / 1000)?;
    let no_pause = Pause { began_at: now, now };

    let mut cluster = metapb::Cluster::default();
    cluster.set_id(cluster_id);
    cluster.set_max_peer_count(3);

    let own_key = |name: &str| format!("/pd/{cluster_id}/{name}").into_bytes();
    let mut tikv_keys = Entries::from([
        (own_key("raft"), cluster.write_to_bytes()?),
        (own_key("config"), b"{}".to_vec()),
    ]);

    // The commands would reject roles, which TiKV's PD does not enforce. It does keep their key.
    for (key, value) in export(entries, &dump_of(&tikv_keys, cluster_id), no_pause)?.writes {
        match value {
            Some(value) => tikv_keys.insert(key, value),
            None => tikv_keys.remove(&key),
        };
    }

    let imported = import(&dump_of(&tikv_keys, cluster_id), no_pause)?;
    let blockers = imported.findings.blockers;
    ensure!(blockers.is_empty(), "the takeover is blocked: {blockers:?}");

    Ok(imported.entries)
}

fn dump_of(keys: &Entries, cluster_id: u64) -> Dump {
    let pairs = keys.iter().map(|(key, value)| KeyValue {
        key: key.clone(),
        value: value.clone(),
        create_revision: REVISION,
        mod_revision: REVISION,
        version: 1,
        ..KeyValue::default()
    });

    Dump::new(cluster_id, REVISION, pairs.collect())
}
