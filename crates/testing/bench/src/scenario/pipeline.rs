//! The write pipeline at size: how it spreads over threads, and what a returning follower costs.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use integration_tests::{allocated_bytes, resident_bytes};
use tokio::runtime::Runtime;

use super::failover::quantile;
use super::line::{Line, Target};
use crate::lab::Lab;
use crate::procfs;
use crate::target::Trio;

/// The pools that a server with 16 cores derives.
const POOLS: &str = "[server]\ngrpc-concurrency = 5\n[rocksdb]\nmax-background-jobs = 10\n\
    [raftstore]\nstore-pool-size = 4\nstore-io-pool-size = 1\napply-pool-size = 4";
/// The logs are kept for the follower. The caches are small, so that they are full before it
/// returns.
const KEEP_LOGS: &str = "[raft-engine]\npurge-threshold = '8GiB'\n[raftstore]\n\
    raft-log-gc-size-limit = '1GiB'\n[storage.block-cache]\ncapacity = '64MiB'";
/// The backlog of the follower that returns.
const BACKLOG_BYTES: u64 = 2 << 30;
const STEP: Duration = Duration::from_millis(200);
/// The writes in flight and their size, beside which the follower catches up.
const FOREGROUND: (usize, usize) = (8, 1024);

pub(super) fn threads(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let (tokio, env, timing) = (&lab.tokio, &lab.env, lab.settings.timing);
    let (share, thread) = lab.progress.during(
        "threads: write to 64 regions, with the pools of 16 cores",
        || {
            let trio = Trio::start_with(tokio, env, 64, POOLS)?;
            trio.write_for(tokio, (256, 1024), timing.warmup)?;
            let before = procfs::thread_ticks(trio.leader().pid())?;
            trio.write_for(tokio, (256, 1024), timing.window)?;
            let mut ticks = procfs::thread_ticks(trio.leader().pid())?;
            for (thread, ticks) in &mut ticks {
                *ticks -= before.get(thread).unwrap_or(&0);
            }
            let all: u64 = ticks.values().sum();
            let (thread, most) = ticks
                .into_iter()
                .max_by_key(|it| it.1)
                .context("no threads")?;
            Ok((most as f64 / all as f64, thread))
        },
        |(_, thread)| format!("the busiest thread is {thread}"),
    )?;
    let what = "busiest thread's share of the leader store's CPU, with pools for 16 cores";
    let name = procfs::thread_name(&thread);
    let line = Line::new("threads", what).value(share * 100.0, "%");
    Ok(vec![line.target(Target::AtMost(15.0)).remark(name)])
}

pub(super) fn catch_up(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let (tokio, env, settings) = (&lab.tokio, &lab.env, lab.settings);
    let backlog = settings.amount(BACKLOG_BYTES);
    let (grown, slowdown, took) = lab.progress.during(
        "catch-up: write while a follower is down, then start it",
        || {
            let mut trio = Trio::start_with(tokio, env, 20, KEEP_LOGS)?;
            let normal = p99(trio.write_for(tokio, FOREGROUND, settings.timing.window)?)?;
            trio.follower()?.kill()?;
            let mut written = 0;
            while written < backlog {
                written += (trio.write_for(tokio, (8, 256 << 10), STEP)?.len() as u64) << 18;
            }
            // The compactions of the backlog are not what is measured.
            trio.write_for(tokio, FOREGROUND, settings.settle * 5)?;
            let began = Instant::now();
            let (grown, latencies) = while_follower_returns(tokio, &mut trio, written)?;
            Ok((
                grown,
                p99(latencies)?.div_duration_f64(normal),
                began.elapsed(),
            ))
        },
        |(.., took)| format!("caught up in {took:.1?}"),
    )?;
    let line = |what: &str, value, unit, goal| {
        let what = format!(
            "{what} while a follower catches up on {} MiB",
            backlog >> 20
        );
        Line::new("catch-up", what)
            .value(value, unit)
            .target(Target::AtMost(goal))
    };
    Ok(vec![
        line(
            "largest memory growth of the other stores",
            grown as f64 / 1_048_576.0,
            "MiB",
            256.0,
        ),
        line("p99 write latency ÷ normal", slowdown, "", 3.0).remark(format!("it took {took:.1?}")),
    ])
}

fn p99(latencies: Vec<Duration>) -> anyhow::Result<Duration> {
    quantile(latencies, 0.99).context("no writes")
}

/// Starts the follower and writes until its log has `backlog`. Returns the largest memory growth of
/// the other stores, and the write latencies.
fn while_follower_returns(
    tokio: &Runtime,
    trio: &mut Trio,
    backlog: u64,
) -> anyhow::Result<(u64, Vec<Duration>)> {
    let others = trio.pids();
    let memory = || others[..2].iter().map(|pid| resident_bytes(*pid));
    let before = memory().collect::<anyhow::Result<Vec<_>>>()?;
    let log = trio.follower()?.data_dir().join("raft");
    let wanted = allocated_bytes(&log)? + backlog / 20 * 19;
    tokio.block_on(trio.follower()?.restart())?;
    let (began, mut most, mut latencies) = (Instant::now(), 0, Vec::new());
    while latencies.is_empty() || allocated_bytes(&log)? < wanted {
        ensure!(
            began.elapsed().as_secs() < 600,
            "the follower does not catch up"
        );
        latencies.extend(trio.write_for(tokio, FOREGROUND, STEP)?);
        for (now, before) in memory().zip(&before) {
            most = most.max(now?.saturating_sub(*before));
        }
    }
    Ok((most, latencies))
}
