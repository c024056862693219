//! Takes a chain of backups with `tikv-ctl`, and restores it into a second cluster.
//!
//! What that cluster holds goes into the history as a read of the source, at the timestamp of the
//! last backup and during its run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::reads::values_of;
use super::tool::{RestoredCluster, TIMEOUT, ctl, run_ctl, verify};
use super::{Operation, random_pause};
use crate::combined::history::{Interval, Read, Time};
use crate::combined::layout::{Api, KeyMode};
use crate::combined::world::World;

const INCREMENTS_MAX: usize = 3;

/// Long enough for ingests and range deletions to happen between two backups.
const PAUSE_MAX: Duration = Duration::from_secs(6);

/// One complete backup.
struct Taken {
    directory: PathBuf,
    interval: Interval,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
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
        let mut command = ctl(world)?;
        command
            .args([TIMEOUT, "backup", "--allow-empty"])
            .arg(directory);
        if let Some(earlier) = since {
            command.arg("--since").arg(earlier);
        }

        if run_ctl(world, command, &directory.with_extension("log")).await? {
            return Ok(());
        }
        world.client.back_off().await;
    }
}

/// Returns the timestamp of a backup's snapshot.
async fn timestamp_of(directory: &Path) -> anyhow::Result<u64> {
    let description = verify("backup", directory).await?;
    description["end-ts"]
        .as_u64()
        .context("a backup has no timestamp")
}

async fn restore_and_read(world: &World, home: &Path, chain: &[Taken]) -> anyhow::Result<()> {
    let last = chain.last().context("a chain has no backup")?;
    let backup_ts = timestamp_of(&last.directory).await?;

    let directories = chain.iter().map(|backup| backup.directory.as_os_str());
    let target = RestoredCluster::start(world, home, directories).await?;

    for table in world.client.layout.tables() {
        let span = table.all_rows();
        let pairs = target.scan(&span).await;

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
