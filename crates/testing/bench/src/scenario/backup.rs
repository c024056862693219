//! Backup, restore and import with `tikv-ctl`, on one server and with a local directory.

use std::fs::File;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::procfs;
use crate::target::{BULK_PREFIX, BULK_ROW_BYTES, KEYS, Tikv, Usage, write_bulk_csv};

const SCENARIO: &str = "backup";
const DATA_BYTES: u64 = 2_000_000_000;
/// Of compressed files, per second.
const RATE_LIMIT_BYTES: u64 = 10 << 20;
const IN_FLIGHT: usize = 4;

fn path_in(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

fn run(lab: &Lab, tikv: &Tikv, words: &[&str]) -> anyhow::Result<Usage> {
    let what = format!("tikv-ctl {}", words[0]);
    let work = || tikv.ctl(words)?.wait();
    lab.progress
        .during(&what, work, |usage| format!("{usage:.1?}"))
}

fn run_on_new_server(lab: &Lab, words: &[&str]) -> anyhow::Result<Usage> {
    run(lab, &Tikv::start(&lab.tokio, &lab.env)?, words)
}

fn speed(what: &str, usage: Usage, baseline: Duration) -> Line {
    Line::new(SCENARIO, what)
        .value(baseline.div_duration_f64(usage.time), "")
        .remark(format!("{:.1?} against {baseline:.1?}", usage.time))
}

fn memory(scenario: &str, bytes: u64, usages: [Usage; 3]) -> Line {
    let [backup, restore, import] = usages.map(|it| it.memory_bytes as f64 / 1_048_576.0);
    let size = bytes as f64 / 1e9;
    let what = format!("extra memory of server and tool to back up, restore or import {size} GB");
    Line::new(scenario, what)
        .value(backup.max(restore).max(import), "MiB")
        .target(Target::AtMost(256.0))
        .remark(format!("{backup:.0}, {restore:.0} and {import:.0} MiB"))
}

/// Compares the p99 of `load` during a rate-limited backup with that without one.
fn foreground(lab: &mut Lab, tikv: &Tikv, load: &Load<'_>) -> anyhow::Result<Line> {
    let rate = format!("--rate-limit={}B", lab.settings.amount(RATE_LIMIT_BYTES));
    let disturbed = Load::new(format!("{}, during a backup", load.name), |timing| {
        let dir = TempDir::with_prefix("bench-backup-")?;
        let mut backup = tikv.ctl(&["backup", &path_in(&dir, "b"), &rate])?;
        let sample = (load.run)(timing)?;
        ensure!(backup.child.try_wait()?.is_none(), "the backup has ended");
        drop(backup);
        procfs::until_idle(&[tikv.pid()], "backup")?;
        Ok(sample)
    });
    let what = format!("p99 during a backup at 10 MiB/s ÷ normal: {}", load.name);
    let line = Line::new(SCENARIO, what).target(Target::AtMost(2.0));
    lab.compare(line, &disturbed, load, |sample| sample.latency_us.p99)
}

pub(super) fn backup(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let bytes = lab.settings.amount(DATA_BYTES);
    let (rows, dir) = (
        bytes / BULK_ROW_BYTES,
        TempDir::with_prefix("bench-backup-")?,
    );
    let source = Tikv::start_loaded(&lab.tokio, &lab.env, KEYS)?;
    let loaded = lab.progress.during(
        "backup: load the rows by transactions",
        || source.load_by_transactions(rows),
        |time| format!("{time:.1?}"),
    )?;
    procfs::until_compactions_end(&[source.pid()])?;
    let (source, iterated) = source.iterate_stopped((&lab.tokio, &lab.env), rows)?;
    procfs::until_compactions_end(&[source.pid()])?;

    let [zstd, lz4, csv] = ["zstd", "lz4", "rows.csv"].map(|name| path_in(&dir, name));
    let prefix = format!("--prefix={BULK_PREFIX}");
    let backup = run(lab, &source, &["backup", &zstd, &prefix])?;
    let with_lz4 = run(
        lab,
        &source,
        &["backup", &lz4, &prefix, "--compression=lz4"],
    )?;
    let source = Rc::new(source);
    let gets = foreground(lab, &source, &loads::kv_get(&source, IN_FLIGHT))?;
    let puts = foreground(lab, &source, &loads::raw_put(&source, IN_FLIGHT))?;
    drop(source);

    let restore = run_on_new_server(lab, &["restore", &zstd])?;
    let file = File::create(&csv)?;
    write_bulk_csv(rows, &file)?;
    file.sync_all()?;
    let import = run_on_new_server(lab, &["import", &csv])?;

    let scan_goal = Target::AtLeast(0.5);
    let restore_goal = Target::AtLeast(6.0);
    let import_goal = Target::AtLeast(4.0);
    Ok(vec![
        speed("backup rows/s ÷ bare RocksDB iterator", backup, iterated).target(scan_goal),
        speed(
            "backup rows/s with LZ4 ÷ bare RocksDB iterator",
            with_lz4,
            iterated,
        ),
        speed("restore rows/s ÷ batched transactions", restore, loaded).target(restore_goal),
        speed("CSV import rows/s ÷ batched transactions", import, loaded).target(import_goal),
        gets,
        puts,
        memory(SCENARIO, bytes, [backup, restore, import]),
    ])
}

/// Needs about 35 GB of disk space.
pub(super) fn large_backup(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let bytes = lab.settings.amount(10 * DATA_BYTES);
    let (source, dir) = (
        Tikv::start(&lab.tokio, &lab.env)?,
        TempDir::with_prefix("bench-backup-")?,
    );
    let import = || {
        let mut ctl = source.ctl(&["import", "-", "--format=csv"])?;
        let input = ctl.child.stdin.take().context("no stdin")?;
        // A write fails only if the tool has failed.
        std::thread::spawn(move || write_bulk_csv(bytes / BULK_ROW_BYTES, input));
        ctl.wait()
    };
    let import = lab
        .progress
        .during("tikv-ctl import", import, |it| format!("{it:.1?}"))?;
    let (source, path) = (source.restarted(&lab.tokio, &lab.env)?, path_in(&dir, "b"));
    let backup = run(lab, &source, &["backup", &path])?;
    drop(source);
    let restore = run_on_new_server(lab, &["restore", &path])?;
    Ok(vec![memory(
        "large-backup",
        bytes,
        [backup, restore, import],
    )])
}
