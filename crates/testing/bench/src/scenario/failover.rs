//! The cost of idle regions, and the unavailability when the leader store is killed, paused or
//! restarted.

use std::time::Duration;

use anyhow::Context;
use test_cluster::{TikvServer, resident_bytes};

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::procfs;
use crate::target::{Fault, Trio};

/// Regions that are led by the server that is killed.
pub(super) const LED: u64 = 1_000;
/// The number of those regions that receive writes.
pub(super) const WRITTEN_REGIONS: usize = 200;
/// Regions that are written to while servers are restarted.
const RESTARTED: u64 = 64;
/// The number of idle regions.
const IDLE: u64 = 10_000;
/// The number of hibernated regions that receive a first and a second request.
const WOKEN: usize = 100;

/// Returns the quantile `part` of `values`.
pub(super) fn quantile(mut values: Vec<Duration>, part: f64) -> Option<Duration> {
    values.sort();
    let last = values.len().checked_sub(1)?;
    values.get((last as f64 * part).round() as usize).copied()
}

pub(super) fn failover(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut lines = gaps_when(lab, "killed", TikvServer::kill)?;
    lines.extend(gaps_when(lab, "paused", TikvServer::pause)?);
    Ok(lines)
}

/// Measures how long regions are unavailable after a fault is injected into their leader.
fn gaps_when(lab: &mut Lab, how: &str, fault: Fault) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "failover";
    let regions = lab.settings.amount(LED) as usize;
    let gaps = lab.progress.during(
        &format!("failover: start three servers, split regions; their leader is {how}"),
        || {
            let mut trio = Trio::start(lab, regions)?;
            let (before, after) = (Duration::from_secs(2), Duration::from_secs(5));
            trio.lose_leader(lab, fault, WRITTEN_REGIONS, before, after)
        },
        |gaps| format!("{} regions were written to", gaps.len()),
    )?;
    let line = |what: &str, part, goal| {
        let found = quantile(gaps.clone(), part).context("no regions")?;
        let what =
            format!("{what} that a region is unavailable when its leader is {how}, at 50 % load");
        let line = Line::new(SCENARIO, what).value(found.as_secs_f64(), "s");
        let line = line.target(Target::AtMost(goal));
        anyhow::Ok(line.remark(format!("the store leads {regions} regions")))
    };
    Ok(vec![
        line("median time", 0.5, 0.7)?,
        line("99th percentile of the time", 0.99, 1.5)?,
    ])
}

pub(super) fn rolling_restart(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "rolling-restart";
    let regions = lab.settings.amount(RESTARTED) as usize;
    let (took, given_up) = lab.progress.during(
        "rolling-restart: start three servers, stop and start one after the other",
        || {
            let mut trio = Trio::start(lab, regions)?;
            trio.restart_each(lab, Duration::from_secs(5))
        },
        |(took, given_up)| format!("{} writes, {given_up} failed", took.len()),
    )?;
    let slow = quantile(took, 0.999).context("no writes")?;
    let given_up = Line::new(SCENARIO, "failed writes during a rolling restart")
        .value(given_up as f64, "")
        .target(Target::AtMost(0.0));
    let slow = Line::new(SCENARIO, "p99.9 write latency during a rolling restart")
        .value(slow.as_secs_f64() * 1_000.0, "ms")
        .target(Target::AtMost(150.0));
    Ok(vec![given_up, slow])
}

pub(super) fn idle_regions(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "idle-regions";
    let regions = lab.settings.amount(IDLE) as usize;
    let few = 1 + lab.settings.amount(64) as usize;
    // By default the window exceeds the region heartbeat interval of 1 minute.
    let (settle, window) = (lab.settings.settle * 5, lab.settings.timing.window * 8);
    let (bytes, cpu, firsts, seconds) = lab.progress.during(
        &format!("{SCENARIO}: start three servers, split regions, let them idle"),
        || {
            let rest = |trio: &Trio| {
                // The idle period is part of the measurement.
                std::thread::sleep(settle);
                trio.of_each(resident_bytes)
            };
            let before = rest(&Trio::start(lab, few)?)?;
            let trio = Trio::start(lab, regions)?;
            let after = rest(&trio)?;
            let grown = after.iter().zip(&before);
            let grown = grown.map(|(after, before)| after.saturating_sub(*before));
            let bytes = grown.max().context("no servers")? as f64 / regions as f64;
            let begun = trio.of_each(procfs::cpu_time)?;
            // This sleep is the window in which the servers' CPU time is measured.
            std::thread::sleep(window);
            let used = trio.of_each(procfs::cpu_time)?.into_iter().zip(begun);
            let used = used.map(|(after, before)| (after - before).as_secs_f64());
            let cpu = used.fold(0.0, f64::max) / window.as_secs_f64();
            let woken = WOKEN.min(regions / 2);
            let firsts = trio.first_requests(woken)?;
            let seconds = trio.first_requests(woken)?;
            Ok((bytes, cpu, firsts, seconds))
        },
        |(bytes, cpu, ..)| format!("{bytes:.0} bytes each, {:.2} % of a core", cpu * 100.0),
    )?;
    let line = |what: String, value, unit, goal| {
        let line = Line::new(SCENARIO, what).value(value, unit);
        line.target(Target::AtMost(goal))
    };
    let ratio = |what: &str, first: Vec<Duration>, second: Vec<Duration>| {
        let (first, second) = (quantile(first, 0.5), quantile(second, 0.5));
        let (first, second) = first.zip(second).context("no regions")?;
        let value = first.as_secs_f64() / second.as_secs_f64();
        let what = format!("latency of the first {what} to a hibernated region ÷ the second");
        anyhow::Ok(line(what, value, "", 1.2))
    };
    Ok(vec![
        line(
            format!(
                "CPU usage (of one core) of {regions} idle regions on the busiest of 3 servers"
            ),
            cpu * 100.0,
            "%",
            0.5,
        ),
        line(
            "memory per idle region".to_owned(),
            bytes / 1024.0,
            "KiB",
            8.0,
        ),
        ratio("RawGet", firsts.0, seconds.0)?,
        ratio("RawPut", firsts.1, seconds.1)?,
    ])
}
