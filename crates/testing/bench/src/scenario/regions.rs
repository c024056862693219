//! Region operations: split rate, recovery time after a crash, and snapshot throughput.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryFutureExt as _;
use kvproto::tikvpb::TikvClient;

use super::line::{Line, Target};
use super::loads::{of, response};
use crate::lab::{Lab, Load};
use crate::load;
use crate::target::{LargeRegion, PlainFile, Tikv};

/// The number of concurrent splits.
const SPLITTERS: usize = 64;
/// The size of the Raft log at the crash.
const LOG_BYTES: u64 = 512 << 20;
/// The number of regions in that log.
const LOG_REGIONS: usize = 100;
/// Rows of this size and total almost fill a memtable of 128 MiB.
const SMALL_VALUE_BYTES: u64 = 100;
const UNFLUSHED_BYTES: u64 = 80 << 20;
/// The size of the region that is sent as a snapshot.
const REGION_BYTES: u64 = 1 << 30;

pub(super) fn splits(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "splits";
    let tikv = Tikv::start(&lab.tokio, &lab.env)?;
    let parts = Arc::new(tikv.split(SPLITTERS)?);
    let load = Load::new(format!("SplitRegion, {SPLITTERS} in flight"), |timing| {
        let stubs = tikv.connections.stubs(TikvClient::new);
        let parts = parts.clone();
        let op = move |number, _: &mut _| {
            let parts = parts.clone();
            let sent = of(&stubs, number).split_region_async(&parts.next_split(number));
            response(sent).and_then(async move |response| parts.was_split(number, response))
        };
        load::closed_loop(&tikv.connections, SPLITTERS, timing, Some(tikv.pid()), op)
    });
    let sample = lab.once(SCENARIO, &load, "once")?;
    let line = Line::new(SCENARIO, "split rate of empty regions")
        .value(sample.ops_per_second(), "/s")
        .target(Target::AtLeast(1000.0));
    Ok(vec![line])
}

pub(super) fn restart(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "restart";
    let bytes = lab.settings.amount(LOG_BYTES);
    let (tokio, env) = (&lab.tokio, &lab.env);
    let (first, all) = lab.progress.during(
        "restart: fill the log, kill the server, start it",
        || {
            let tikv = Tikv::start_with(tokio, env, &keep_log(bytes))?;
            let parts = tikv.split(LOG_REGIONS)?;
            parts.fill(&tikv, bytes)?;
            tikv.killed_and_restarted(tokio, env, &parts)
        },
        |(first, all)| format!("first response after {first:.1?}, all regions after {all:.1?}"),
    )?;
    let mib = bytes >> 20;
    let line = |what: String, found: Duration, goal| {
        Line::new(SCENARIO, what)
            .value(found.as_secs_f64(), "s")
            .target(Target::AtMost(goal))
    };
    Ok(vec![
        line(
            format!("time to the first response after a crash with {mib} MiB of Raft log"),
            first,
            2.0,
        ),
        line(
            format!("time until all {LOG_REGIONS} regions serve after the crash"),
            all,
            5.0,
        ),
    ])
}

/// A busy store writes no WAL, so it must apply all unflushed rows again from its Raft log.
pub(super) fn crash_under_load(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let bytes = lab.settings.amount(UNFLUSHED_BYTES);

    let crash = || {
        let tikv = Tikv::start(&lab.tokio, &lab.env)?;
        let parts = tikv.split(LOG_REGIONS)?;
        parts.fill_with(&tikv, bytes, SMALL_VALUE_BYTES)?;

        tikv.killed_and_restarted(&lab.tokio, &lab.env, &parts)
    };
    let (_, all_serve) = lab.progress.during(
        "crash-under-load: write small rows, kill the server, start it",
        crash,
        |(_, all_serve)| format!("all regions serve after {all_serve:.1?}"),
    )?;

    let rows = bytes / SMALL_VALUE_BYTES;
    let what = format!("time until all {LOG_REGIONS} regions serve after a crash under write load");
    let line = Line::new("crash-under-load", what)
        .value(all_serve.as_secs_f64(), "s")
        .target(Target::AtMost(10.0))
        .remark(format!("{rows} rows were written"));
    Ok(vec![line])
}

/// Returns a configuration that delays log GC until the Raft logs reach twice `bytes`.
fn keep_log(bytes: u64) -> String {
    format!(
        "[raftstore]\nraft-log-gc-size-limit = {0}\nraft-log-gc-count-limit = {0}\n",
        2 * bytes
    )
}

pub(super) fn snapshot(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "snapshot";
    let bytes = lab.settings.amount(REGION_BYTES);
    let (tokio, env) = (&lab.tokio, &lab.env);
    let filled = lab.progress.during(
        "snapshot: fill a region",
        || LargeRegion::start(tokio, env, bytes),
        |_| format!("{} MiB", bytes >> 20),
    )?;
    let written = || {
        let began = Instant::now();
        PlainFile::create()?.write_synced(bytes)?;
        anyhow::Ok(began.elapsed())
    };
    let before = written()?;
    let moved = lab.progress.during(
        "snapshot: add a peer on a second store",
        || filled.replicate(tokio),
        |moved| format!("{moved:.1?}"),
    )?;
    let after = written()?;
    let disk = (before + after) / 2;
    let speed = |time: Duration| bytes as f64 / time.as_secs_f64() / f64::from(1 << 20);
    let what = "snapshot throughput ÷ sequential disk write throughput";
    let line = Line::new(SCENARIO, what)
        .value(disk.as_secs_f64() / moved.as_secs_f64(), "")
        .target(Target::AtLeast(0.6))
        .remark(format!("{:.0} of {:.0} MiB/s", speed(moved), speed(disk)));
    Ok(vec![line])
}
