//! Stores with many regions and many SSTs: write pauses, and the cost of periodic work.

use std::time::Duration;

use anyhow::Context as _;

use super::failover::quantile;
use super::line::{Line, Target};
use crate::lab::Lab;
use crate::procfs;
use crate::target::Trio;

const SCENARIO: &str = "large-store";
const REGIONS: u64 = 5_000;
const FILES: u64 = 10_000;
/// The writers and the size of their values. With [`PACE`] they write up to 1,000 a second.
const WRITES: (usize, usize) = (8, 1024);
const PACE: Duration = Duration::from_millis(8);
/// The prefixes of the threads that serve requests, and of RocksDB's. All others work periodically.
const REQUEST_THREADS: [&str; 8] = [
    "grpc-",
    "sched-worker",
    "raftstore",
    "raft-send",
    "log-writer",
    "apply-",
    "rocksdb",
    "event_engine",
];

fn is_periodic(thread: &str) -> bool {
    !REQUEST_THREADS.iter().any(|it| thread.starts_with(it))
}

/// Returns the largest share of a core that the periodic threads of a store use during `run`.
fn cpu_share<T>(
    trio: &Trio,
    length: Duration,
    run: impl FnOnce(Duration) -> T,
) -> anyhow::Result<(f64, T)> {
    let times = || -> anyhow::Result<Vec<Duration>> {
        let of = |pid| procfs::cpu_time_of(pid, is_periodic);
        trio.pids().into_iter().map(of).collect()
    };
    let (before, result, after) = (times()?, run(length), times()?);
    let used = after.iter().zip(before);
    let most = used
        .map(|(after, before)| after.saturating_sub(before))
        .max();
    Ok((most.context("no servers")?.div_duration_f64(length), result))
}

pub(super) fn large_store(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let (tokio, env, settings) = (&lab.tokio, &lab.env, lab.settings);
    let (regions, length) = (settings.amount(REGIONS), settings.timing.window * 75);
    let (trio, files) = lab.progress.during(
        "large-store: start three servers, split regions and fill them",
        || {
            let trio = Trio::start_with(tokio, env, regions as usize, Trio::SMALL_FILES)?;
            trio.fill(settings.amount(FILES) as usize)?;
            trio.files().map(|files| (trio, files))
        },
        |(_, files)| format!("{files} SSTs"),
    )?;
    let (periodic, latencies) = lab.progress.during(
        &format!("large-store: write steadily for {length:?}"),
        || {
            let write = |length| trio.write_paced(tokio, WRITES, Some(PACE), length);
            let (share, latencies) = cpu_share(&trio, length, write)?;
            Ok((share, latencies?))
        },
        |(_, latencies)| format!("{} writes", latencies.len()),
    )?;
    let at = |part| quantile(latencies.clone(), part).context("no writes");
    let slow = latencies.iter().filter(|it| it.as_millis() > 150).count();
    let line = |what: &str| {
        let size = format!("{regions} regions and {files} SSTs a store");
        Line::new(SCENARIO, format!("{what}, with {size}"))
    };
    Ok(vec![
        line(&format!("longest write in {length:?} of steady writes"))
            .value(at(1.0)?.as_secs_f64() * 1e3, "ms")
            .target(Target::AtMost(150.0))
            .remark(format!("p99.9 {:.0?}", at(0.999)?))
            .remark(format!("{slow} of {} above the goal", latencies.len())),
        line("CPU usage (of one core) of periodic work on the busiest store")
            .value(periodic * 100.0, "%")
            .target(Target::AtMost(2.0)),
    ])
}
