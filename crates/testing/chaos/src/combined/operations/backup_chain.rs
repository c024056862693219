//! Takes a chain of backups with `tikv-ctl`, and restores it into a second cluster.
//!
//! What that cluster holds goes into the history as a read of the source, at the timestamp of the
//! last backup and during its run.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use integration_tests::{Process, TikvServer, binaries};
use kvproto::kvrpcpb::KvPair;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::reads::{send_scan, values_of};
use super::{Operation, random_pause};
use crate::POLL_INTERVAL;
use crate::combined::client::{Client, pause};
use crate::combined::history::{Interval, Read, Time};
use crate::combined::layout::{Api, KeyMode, Layout, Span};
use crate::combined::pd::Route;
use crate::combined::rpc::Failure;
use crate::combined::world::World;

const INCREMENTS_MAX: usize = 3;

/// Long enough for ingests and range deletions to happen between two backups.
const PAUSE_MAX: Duration = Duration::from_secs(6);

/// A backup gives up after six of these, which is shorter than some faults. It is resumed then.
const TIMEOUT: &str = "--timeout=1s";

const RESTORE_TIMEOUT: Duration = Duration::from_secs(90);

/// One complete backup.
struct Taken {
    directory: PathBuf,
    interval: Interval,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    // A released store cannot tell raw keys from transactional ones.
    if world.release.is_running() {
        return;
    }

    let home = world
        .backup_directory
        .join(format!("chain-{}", world.now().as_millis()));
    let result = async {
        std::fs::create_dir_all(&home)?;
        let chain = take_chain(world, &home, rng).await?;
        restore_and_read(world, &home, &chain).await
    };

    match result.await {
        // Otherwise the end of the run removes the files.
        Ok(()) => drop(std::fs::remove_dir_all(&home)),
        Err(error) => world.report_violation(format!("{}: {error:#}", home.display())),
    }
}

async fn take_chain(world: &World, home: &Path, rng: &mut StdRng) -> anyhow::Result<Vec<Taken>> {
    let increments = rng.random_range(0..=INCREMENTS_MAX);
    let mut chain: Vec<Taken> = Vec::new();

    // In place of `--keep-barrier`, which would hold GC back for the rest of the run.
    let mut _gc_hold = None;

    loop {
        let snapshot = world.snapshot().await;
        let directory = home.join(chain.len().to_string());
        let since = chain.last().map(|earlier| earlier.directory.as_path());

        back_up(world, &directory, since).await?;
        world.note_activity_everywhere(Operation::BackupChain, snapshot.requested);
        chain.push(Taken {
            directory,
            interval: world.since(snapshot.requested),
        });

        if chain.len() > increments || world.is_stopping() {
            return Ok(chain);
        }
        _gc_hold = Some(snapshot);
        random_pause(PAUSE_MAX, rng).await;
    }
}

/// Repeats the command until it succeeds. The run fails if that does not happen in time.
async fn back_up(world: &World, directory: &Path, since: Option<&Path>) -> anyhow::Result<()> {
    loop {
        let mut command = ctl(&world.pd_endpoints)?;
        command
            .args([TIMEOUT, "backup", "--allow-empty"])
            .arg(directory);
        if let Some(earlier) = since {
            command.arg("--since").arg(earlier);
        }

        let mut process =
            Process::spawn_command("tikv-ctl", command, &directory.with_extension("log"))?;
        let status = loop {
            match process.exit_status()? {
                Some(status) => break status,
                None => pause(POLL_INTERVAL).await,
            }
        };
        if status.success() {
            return Ok(());
        }

        world
            .client
            .note_failure("tikv-ctl backup", process.log_tail());
        world.client.back_off().await;
    }
}

fn ctl(pd_endpoints: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(binaries::tikv_ctl()?);
    command.args(["--pd", pd_endpoints]);
    Ok(command)
}

/// Returns the timestamp of a backup's snapshot.
async fn verify(directory: &Path) -> anyhow::Result<u64> {
    let mut command = Command::new(binaries::tikv_ctl()?);
    command.args(["--json", "backup", "verify"]).arg(directory);

    let output = spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{output:?}");

    let description: Value = serde_json::from_slice(&output.stdout)?;
    description["end-ts"]
        .as_u64()
        .context("a backup has no timestamp")
}

async fn restore_and_read(world: &World, home: &Path, chain: &[Taken]) -> anyhow::Result<()> {
    let last = chain.last().context("a chain has no backup")?;
    let backup_ts = verify(&last.directory).await?;

    let config = world.profile.api.settings().join("\n");
    let target = TikvServer::builder().config(&config).start().await?;
    let pd_endpoints = target.pd_endpoints();

    let mut command = ctl(&pd_endpoints.join(","))?;
    command
        .arg("restore")
        .args(chain.iter().map(|backup| &backup.directory));
    let mut restore = Process::spawn_command("tikv-ctl", command, &home.join("restore.log"))?;
    if !restore.wait(RESTORE_TIMEOUT).await?.success() {
        bail!("the restore has failed: {}", restore.log_tail());
    }

    // Only its keys are used, which do not depend on the seed.
    let layout = Layout::new(world.profile.api, &mut StdRng::seed_from_u64(0));
    let reader = Client::new(layout, &[pd_endpoints[0].parse()?]);

    for table in reader.layout.tables() {
        let span = table.all_rows();
        let pairs = scan(&reader, &span).await;

        let (ts, ended) = match table.mode {
            KeyMode::Txn => (backup_ts, last.interval.ended),
            KeyMode::Raw => (u64::MAX, end_of_raw_read(world, last)),
        };
        let read = Read {
            source: format!("the restore of a chain of {} backups", chain.len()),
            values: values_of(world, &span, pairs),
            span,
            ts,
            interval: Interval {
                began: last.interval.began,
                ended,
            },
        };
        world.history.lock().reads.push(read);
    }
    Ok(())
}

/// A raw value with a TTL goes on expiring in the second cluster.
fn end_of_raw_read(world: &World, last: &Taken) -> Time {
    match world.profile.api != Api::V1 && world.profile.has(Operation::RawWriteWithTtl) {
        true => world.now(),
        false => last.interval.ended,
    }
}

async fn scan(reader: &Client, span: &Span) -> Vec<KvPair> {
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
