//! Runs `tikv-ctl` against the cluster, and restores its backups into a second one.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kvproto::kvrpcpb::KvPair;
use serde_json::Value;
use test_cluster::{Process, TikvServer, binaries, last_document};
use tokio::task::spawn_blocking;

use super::reads::send_scan;
use crate::POLL_INTERVAL;
use crate::combined::client::Client;
use crate::combined::layout::Span;
use crate::combined::pd::Route;
use crate::combined::rpc::Failure;
use crate::combined::world::World;
use crate::identity::Identity;
use crate::polling::pause;

/// A job gives up after six of these, which is shorter than some faults. It is resumed then.
pub(super) const TIMEOUT: &str = "--timeout=1s";

const RESTORE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn ctl(world: &World) -> anyhow::Result<Command> {
    world.tenants.admin.ctl(&world.pd_endpoints)
}

/// Runs a command in the keyspace of the tables. The error is what it has printed.
pub(super) async fn try_ctl(world: &World, words: &[&str]) -> Result<(), String> {
    let mut command = ctl(world).expect("the cluster has started with this tool");
    command
        .args(world.profile.api.keyspace_flag())
        .arg(TIMEOUT)
        .args(words);

    let output = spawn_blocking(move || command.output()).await;
    let output = output.expect("it does not panic").expect("the tool starts");
    if output.status.success() {
        return Ok(());
    }

    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    world.client.note_failure("tikv-ctl", printed.clone());
    Err(printed)
}

/// Runs a command to its end, and returns whether it has succeeded. Its output goes to `log`.
pub(super) async fn run_ctl(world: &World, command: Command, log: &Path) -> anyhow::Result<bool> {
    let mut process = Process::spawn_command("tikv-ctl", command, log)?;

    let status = loop {
        match process.exit_status()? {
            Some(status) => break status,
            None => pause(POLL_INTERVAL).await,
        }
    };

    if !status.success() {
        world.client.note_failure("tikv-ctl", process.log_tail());
    }
    Ok(status.success())
}

/// Checks a `backup` or a `log`, and returns its description.
pub(super) async fn verify(kind: &str, directory: &Path) -> anyhow::Result<Value> {
    let mut command = Command::new(binaries::tikv_ctl()?);
    command.args(["--json", kind, "verify"]).arg(directory);

    let output = spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{output:?}");

    last_document(&output.stdout).with_context(|| format!("no result: {output:?}"))
}

/// A cluster of one server that holds what a restore has written. Dropping it kills the server.
pub(super) struct RestoredCluster {
    _server: TikvServer,
    reader: Client,
}

impl RestoredCluster {
    /// Starts the server, and runs `tikv-ctl restore` with these arguments.
    pub(super) async fn start(
        world: &World,
        home: &Path,
        arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> anyhow::Result<RestoredCluster> {
        let config = world.profile.api.settings().join("\n");
        let server = TikvServer::builder().config(&config).start().await?;
        let pd_endpoints = server.pd_endpoints();

        let anonymous = Identity::default();
        let mut command = anonymous.ctl(&pd_endpoints.join(","))?;
        command.arg("restore").args(arguments);

        let mut restore = Process::spawn_command("tikv-ctl", command, &home.join("restore.log"))?;
        if !restore.wait(RESTORE_TIMEOUT).await?.success() {
            bail!("the restore has failed: {}", restore.log_tail());
        }

        Ok(RestoredCluster {
            reader: Client::for_keys(world.profile.api, &[pd_endpoints[0].parse()?], &anonymous),
            _server: server,
        })
    }

    pub(super) async fn scan(&self, span: &Span) -> Vec<KvPair> {
        let reader = &self.reader;
        let ts = reader.timestamp().await;

        let mut pairs = Vec::new();
        let scan_region = async |route: &Route, rows: &Span| {
            let context = reader.context(route, &route.leader);
            pairs.extend(send_scan(reader, context, rows, ts).await?);
            Ok::<(), Failure>(())
        };
        reader.for_each_region(span, scan_region).await;
        pairs
    }
}
