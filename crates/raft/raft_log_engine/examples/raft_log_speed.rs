//! Benchmarks the on-disk Raft log: synced appends, and recovery.
//!
//! `cargo run --release -p raft_log_engine --example raft_log_speed -- [DIRECTORY [SECONDS
//! [MEBIBYTES]]]`
//!
//! The logs are created in DIRECTORY, which must be on the disk to measure, and removed afterwards.
//! Each region count is measured for SECONDS; recovery reads a log of MEBIBYTES.

#![allow(clippy::print_stdout, reason = "a command-line program")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the benchmark measures wall-clock time"
)]

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use data_files::DataFiles;
use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;
use raft_log_engine::{Config, DiskLog, Durability, LogBatch, LogChange, RaftLog};

/// The payload size of an entry.
const ENTRY_BYTES: usize = 256;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let root = arguments.next().map_or_else(std::env::temp_dir, Into::into);
    let mut number = |default: f64| arguments.next().map_or(Ok(default), |text| text.parse());
    let duration = Duration::from_secs_f64(number(0.1)?);
    let restart_bytes = number(16.0)? as u64 * (1 << 20);
    let home = tempfile::tempdir_in(&root).context("create a directory")?;

    println!(
        "a plain file: {:.0} synced writes a second",
        plain_file(home.path(), duration)?
    );
    for regions in [1, 16, 256] {
        let log = open(home.path(), &regions.to_string())?;
        let started = Instant::now();
        let mut index = 0;
        while started.elapsed() < duration {
            index += 1;
            log.write(batch(1..=regions, index), Durability::Synced)?;
        }
        let batches = index as f64 / started.elapsed().as_secs_f64();
        let entries = batches * regions as f64;
        println!("{regions} regions a batch: {batches:.0} batches, {entries:.0} entries a second");
        ensure!(log.indexes(regions) == Some(1..=index));
    }

    let log = open(home.path(), "restart")?;
    let mut index = 0;
    while log.disk_usage() < restart_bytes {
        for _ in 0..100 {
            index += 1;
            log.write(batch(1..=100, index), Durability::Buffered)?;
        }
    }
    let bytes = log.disk_usage();
    drop(log);
    for state in ["out of the page cache", "in the page cache"] {
        if state == "out of the page cache" {
            drop_from_page_cache(&home.path().join("restart"))?;
        }
        let started = Instant::now();
        let log = open(home.path(), "restart")?;
        let took = started.elapsed();
        ensure!(log.indexes(100) == Some(1..=index));
        let (mebibytes, entries) = (bytes >> 20, index * 100);
        println!("restart with {mebibytes} MiB, {entries} entries, {state}: {took:.0?}");
    }
    Ok(())
}

fn open(home: &Path, name: &str) -> anyhow::Result<DiskLog> {
    let config = Config {
        dir: home.join(name),
        ..Config::default()
    };
    Ok(DiskLog::open(&config, &DataFiles::plain())?)
}

/// Returns a batch with an entry and a Raft state for each region, as a store writes them.
fn batch(regions: impl Iterator<Item = u64>, index: u64) -> LogBatch {
    let mut batch = LogBatch::default();
    for region_id in regions {
        let mut entry = Entry::default();
        entry.index = index;
        entry.term = 6;
        // Incompressible bytes that are cheap to generate.
        let seed = (region_id << 40 | index).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let word = |at: u64| {
            (seed ^ at)
                .wrapping_mul(0xbf58_476d_1ce4_e5b9)
                .to_be_bytes()
        };
        let words = 0..ENTRY_BYTES as u64 / 8;
        entry.data = words.flat_map(word).collect::<Vec<u8>>().into();
        let mut state = RaftLocalState::default();
        state.mut_hard_state().term = 6;
        state.mut_hard_state().commit = index - 1;
        state.last_index = index;
        batch.push(region_id, LogChange::Append(vec![entry]));
        batch.push(region_id, LogChange::State(state));
    }
    batch
}

/// Measures the baseline of the disk: synced appends of the size of a one-region batch.
fn plain_file(home: &Path, duration: Duration) -> anyhow::Result<f64> {
    let mut file = File::create(home.join("plain"))?;
    let started = Instant::now();
    let mut writes = 0;
    while started.elapsed() < duration {
        file.write_all(&[7; ENTRY_BYTES + 64])?;
        file.sync_data()?;
        writes += 1;
    }
    Ok(f64::from(writes) / started.elapsed().as_secs_f64())
}

fn drop_from_page_cache(directory: &Path) -> anyhow::Result<()> {
    for file in fs::read_dir(directory)? {
        let file = File::open(file?.path())?;
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}
