//! Transaction modes: 2PC, 1PC and pessimistic locks.

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::sample::Sample;

/// Writes in flight.
const WRITES: usize = 256;

pub(super) fn txn(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let txn = loads::txn(&lab.tikv()?, WRITES);
    against_raw_put(lab, "txn", "2PC", &txn, 0.4)
}

pub(super) fn one_phase(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let one_phase = loads::one_phase(&lab.tikv()?, WRITES);
    against_raw_put(lab, "one-phase", "1PC", &one_phase, 0.75)
}

/// Both loads are synced writes, which are durable when the server responds.
fn against_raw_put(
    lab: &mut Lab,
    scenario: &str,
    mode: &str,
    transactions: &Load<'_>,
    goal: f64,
) -> anyhow::Result<Vec<Line>> {
    let put = loads::raw_put(&lab.tikv()?, WRITES);
    let what = format!("single-key {mode} throughput ÷ RawPut, {WRITES} in flight");
    let line = Line::new(scenario, what).target(Target::AtLeast(goal));

    let line = lab.compare(line, transactions, &put, Sample::ops_per_second)?;
    Ok(vec![line])
}

pub(super) fn pessimistic_lock(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "pessimistic-lock";
    let tikv = lab.tikv()?;
    let lock = loads::pessimistic_lock(&tikv);
    let get = loads::kv_get(&tikv, 1);
    let what = "median latency of an in-memory pessimistic lock ÷ point get";
    let line = Line::new(SCENARIO, what)
        .target(Target::AtMost(1.3))
        .remark("one client, which releases each lock before it acquires the next");
    Ok(vec![lab.compare(line, &lock, &get, Sample::median_us)?])
}
