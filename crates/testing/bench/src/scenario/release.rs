//! This build against the last release, whose `tikv-server` is named by `TIKV_RELEASED_SERVER`.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use test_cluster::{ServerBuilder, TikvServer};

use super::failover::{LED, WRITTEN_REGIONS, quantile};
use super::line::{Line, Target};
use super::loads;
use super::rivals::{self, BLOCK_CACHE_MIB, Rival};
use super::ycsb::REGIONS;
use crate::lab::{Lab, Load};
use crate::load::ycsb::Api;
use crate::load::{self, Batched};
use crate::procfs;
use crate::sample::Sample;
use crate::target::{Layout, Stores, Tikv, Trio, Variant};
use crate::window::Timing;

const SCENARIO: &str = "release";
pub(super) const NOT_SET: &str = "TIKV_RELEASED_SERVER is not set";
/// A run of large puts takes this many windows, so that it has several flushes and compactions.
const PUT_WINDOWS: u32 = 6;

/// The goal for what must merely not get worse.
const SLOWDOWN_MAX: f64 = 1.15;
const MEMORY_GROWTH_MAX: f64 = 1.05;

pub(super) fn released_server() -> Option<PathBuf> {
    std::env::var_os("TIKV_RELEASED_SERVER").map(PathBuf::from)
}

type Workload = fn(&Rc<Tikv>) -> Load<'static>;
type Metric = fn(&Sample) -> f64;

fn cpu(sample: &Sample) -> f64 {
    sample.server_cpu_us_per_op().unwrap_or(f64::NAN)
}

/// What is compared, and the goal for the ratio. The heavy writes come last, because their
/// compactions would disturb the others.
const ROWS: [(&str, Workload, Metric, f64); 5] = [
    ("CPU per unary KvGet", |it| loads::kv_get(it, 64), cpu, 1.0),
    (
        "CPU per batched KvGet",
        |it| loads::batched(it, 64, Batched::KvGet),
        cpu,
        1.0,
    ),
    (
        "median KvGet latency, 1 in flight",
        |tikv| loads::kv_get(tikv, 1),
        Sample::median_us,
        SLOWDOWN_MAX,
    ),
    (
        "median RawPut latency, 1 in flight",
        |it| loads::raw_put(it, 1),
        Sample::median_us,
        SLOWDOWN_MAX,
    ),
    (
        "CPU of all servers per batched RawPut of 1 KiB",
        large_puts,
        cpu,
        0.75,
    ),
];

pub(super) fn release(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let line = |what: &str, goal| {
        Line::new(SCENARIO, format!("3 nodes: {what} ÷ the last release"))
            .target(Target::AtMost(goal))
    };
    let Some(released) = released_server() else {
        let lines = ROWS.map(|(what, .., goal)| line(what, goal));
        return Ok(lines.map(|it| it.remark(NOT_SET)).into());
    };
    let start = |program| Tikv::start_three_of(&lab.tokio, &lab.env, program).map(Rc::new);
    let (ours, theirs) = lab.progress.during(
        "release: start three servers of each version and load them",
        || Ok((start(None)?, start(Some(&released))?)),
        |_| "ready".to_owned(),
    )?;
    let compare = |(what, workload, metric, goal): (&str, Workload, Metric, f64)| {
        let mut released = workload(&theirs);
        released.name.push_str(", last release");
        lab.compare(line(what, goal), &workload(&ours), &released, metric)
    };
    ROWS.into_iter().map(compare).collect()
}

/// Compares the CPU time of three idle servers, each with a PD member. Both sides idle at once.
pub(super) fn idle_cpu(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let what = "3 nodes: CPU when idle ÷ the last release";
    let line = Line::new("idle-cpu", what).target(Target::AtMost(0.6));

    let rival = match Rival::released() {
        Ok(rival) => rival,
        Err(reason) => return Ok(vec![line.remark(reason)]),
    };
    let split_keys = Api::Raw.split_keys(REGIONS as u64, REGIONS);
    let sides = rivals::start_both(lab, &rival, |build| {
        Stores::start(
            &lab.tokio,
            build,
            Layout::Fixed(&split_keys),
            BLOCK_CACHE_MIB,
            Variant::Plain,
        )
    })?;

    let cpu_seconds = |stores: &Stores| Ok(stores.cpu_time()?.as_secs_f64());

    // The idle periods are the measurement. During the first, the stores slow their heartbeats.
    let period = lab.settings.settle * 3;
    std::thread::sleep(period);

    let ratio = lab.repeat(None, |_, _| {
        let before = sides.try_map(cpu_seconds)?;
        std::thread::sleep(period);
        let after = sides.try_map(cpu_seconds)?;

        Ok((after.ours - before.ours) / (after.rival - before.rival).max(f64::EPSILON))
    })?;
    Ok(vec![line.judged_by(ratio)])
}

/// Compares the idle memory and the failover time of three servers with many regions.
pub(super) fn release_failover(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let goals = [
        ("idle memory", MEMORY_GROWTH_MAX),
        ("median failover time", SLOWDOWN_MAX),
    ];
    let lines = goals.map(|(what, goal)| {
        let what = format!("3 nodes with {LED} regions: {what} ÷ the last release");
        Line::new("release-failover", what).target(Target::AtMost(goal))
    });
    let Some(released) = released_server() else {
        return Ok(lines.map(|it| it.remark(NOT_SET)).into());
    };
    let ours = idle_then_failover(lab, &TikvServer::builder)?;
    let theirs = idle_then_failover(lab, &|| TikvServer::builder().installed(released.clone()))?;
    let rows = lines.into_iter().zip(ours).zip(theirs).zip(["MiB", "ms"]);
    let lines = rows.map(|(((line, ours), theirs), unit)| {
        let line = line.value(ours / theirs, "");
        line.remark(format!("{ours:.0} against {theirs:.0} {unit}"))
    });
    Ok(lines.collect())
}

/// Returns the memory of three idle servers in MiB, and their median failover time in ms.
fn idle_then_failover(lab: &Lab, server: &dyn Fn() -> ServerBuilder) -> anyhow::Result<[f64; 2]> {
    let (tokio, settings) = (&lab.tokio, lab.settings);
    lab.progress.during(
        "release-failover: start three servers, let them idle, kill the leader",
        || {
            let mut trio = Trio::start_of(tokio, &lab.env, settings.amount(LED) as usize, server)?;
            // The idle period is part of the measurement.
            std::thread::sleep(settings.settle);
            let bytes: u64 = trio.resident_bytes()?.iter().sum();
            let (before, after) = (Duration::from_secs(1), Duration::from_secs(2));
            let gaps = trio.lose_leader(tokio, TikvServer::kill, WRITTEN_REGIONS, before, after)?;
            let gap = quantile(gaps, 0.5).context("no regions")?;
            Ok([bytes as f64 / 1_048_576.0, gap.as_secs_f64() * 1e3])
        },
        |[mib, ms]| format!("{mib:.0} MiB, {ms:.0} ms"),
    )
}

/// Returns a load of batched puts. Its server CPU time is that of all servers, up to the end of the
/// compactions that the puts cause.
fn large_puts(tikv: &Rc<Tikv>) -> Load<'static> {
    let (tikv, keyspace) = (tikv.clone(), tikv.keyspace.with_values_of(1024));
    Load::new(
        "RawPut of 1 KiB in BatchCommands, 256 in flight",
        move |timing| {
            let timing = Timing {
                warmup: Duration::ZERO,
                window: timing.window * PUT_WINDOWS,
            };
            let (pids, kind) = (tikv.cluster_pids(), Batched::RawPut);
            let times = pids.iter().map(|pid| procfs::cpu_time(*pid));
            let before = times.clone().sum::<anyhow::Result<Duration>>()?;
            let mut sample = load::batched(&tikv.connections, 256, timing, None, &keyspace, kind)?;
            procfs::until_compactions_end(&pids)?;
            let used = times.sum::<anyhow::Result<Duration>>()? - before;
            sample.server_cpu_us = Some(used.as_secs_f64() * 1e6);
            Ok(sample)
        },
    )
}
