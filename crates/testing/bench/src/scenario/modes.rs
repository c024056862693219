//! Transaction modes: 1PC, async commit, pessimistic locks, a hot key, and reads after rollbacks.

use std::rc::Rc;

use super::line::{Line, Target};
use super::{loads, mode_loads};
use crate::lab::Lab;
use crate::sample::Sample;
use crate::target::Etcd;

/// Writes in flight.
const WRITES: usize = 256;
/// Keys of a transaction that is committed asynchronously.
const ASYNC_KEYS: u64 = 4;
/// The number of clients that contend for the hot key.
const CONTENDERS: usize = 64;
/// Transactions that were rolled back on one key.
const ROLLED_BACK: u64 = 10_000;

pub(super) fn one_phase(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "one-phase";
    let tikv = lab.tikv()?;
    let one_phase = mode_loads::one_phase(&tikv, WRITES);
    let put = loads::raw_put(&tikv, WRITES);
    let what = format!("single-key 1PC throughput ÷ RawPut, {WRITES} in flight");
    let line = Line::new(SCENARIO, what).target(Target::AtLeast(0.75));
    Ok(vec![lab.compare(
        line,
        &one_phase,
        &put,
        Sample::ops_per_second,
    )?])
}

pub(super) fn async_commit(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "async-commit";
    let tikv = lab.tikv()?;
    let asynchronous = mode_loads::async_commit(&tikv, ASYNC_KEYS);
    let classic = mode_loads::two_phases(&tikv, ASYNC_KEYS);
    let what = format!("median latency of async commit ÷ 2PC, {ASYNC_KEYS} keys");
    let line = Line::new(SCENARIO, what)
        .target(Target::AtMost(0.6))
        .remark("one client; the remaining commits run in the background");
    Ok(vec![lab.compare(
        line,
        &asynchronous,
        &classic,
        Sample::median_us,
    )?])
}

pub(super) fn pessimistic_lock(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "pessimistic-lock";
    let tikv = lab.tikv()?;
    let lock = mode_loads::pessimistic_lock(&tikv);
    let get = loads::kv_get(&tikv, 1);
    let what = "median latency of an in-memory pessimistic lock ÷ point get";
    let line = Line::new(SCENARIO, what)
        .target(Target::AtMost(1.3))
        .remark("one client, which releases each lock before it acquires the next");
    Ok(vec![lab.compare(line, &lock, &get, Sample::median_us)?])
}

pub(super) fn one_hot_key(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "one-hot-key";
    let what = format!("hot key increments ÷ etcd compare-and-swap, {CONTENDERS} clients");
    let faster = Line::new(SCENARIO, what).target(Target::AtLeast(2.0));
    let fair = Line::new(
        SCENARIO,
        "hot key increments: maximum latency ÷ median latency",
    )
    .target(Target::AtMost(20.0));
    let tikv = lab.tikv()?;
    let ours = mode_loads::increments(&tikv, CONTENDERS);
    let longest = |run: &Sample| run.latency_us.max / run.median_us();
    // The longest wait grows with the window, so these rounds keep the full timing.
    let fairness = lab.repeat(fair.target, |lab, round| {
        Ok(longest(&lab.once(SCENARIO, &ours, &format!("C{round}"))?))
    })?;
    let fair = fair.estimate(fairness, "");
    let Some(program) = lab.programs.etcd.clone() else {
        return Ok(vec![faster.remark("etcd is not installed"), fair]);
    };
    let etcd = Rc::new(Etcd::start(&program, &lab.env)?);
    let theirs = mode_loads::etcd_increments(&etcd, CONTENDERS);
    let etcd_longest = longest(&lab.once(SCENARIO, &theirs, "once")?);
    Ok(vec![
        lab.compare(faster, &ours, &theirs, Sample::ops_per_second)?,
        fair.remark(format!("etcd's: {etcd_longest:.0}")),
    ])
}

pub(super) fn rolled_back(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "rolled-back";
    let tikv = lab.tikv()?;
    let rollbacks = lab.settings.amount(ROLLED_BACK);

    let mut lines = Vec::new();
    for (how, target) in [
        (mode_loads::RolledBack::Secondary, Some(Target::AtMost(3.0))),
        (mode_loads::RolledBack::Primary, None),
    ] {
        let (crowded, plain) = mode_loads::prepare_rolled_back(&tikv, how, rollbacks)?;
        let among = mode_loads::get_one(&tikv, &crowded, how.word());
        let alone = mode_loads::get_one(&tikv, &plain, "none");
        let what = format!(
            "median point get latency after {rollbacks} rollbacks as {} key ÷ without rollbacks",
            how.word()
        );
        let line = Line::new(SCENARIO, what);
        let line = match target {
            Some(target) => line.target(target),
            None => line.remark("each leaves a protected rollback record until GC"),
        };
        lines.push(lab.compare(line, &among, &alone, Sample::median_us)?);
    }
    Ok(lines)
}
