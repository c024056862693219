//! Transaction modes: 1PC and pessimistic locks.

use super::line::{Line, Target};
use super::{loads, mode_loads};
use crate::lab::Lab;
use crate::sample::Sample;

/// Writes in flight.
const WRITES: usize = 256;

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
