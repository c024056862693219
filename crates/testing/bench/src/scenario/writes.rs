//! Synced writes, which are durable when the server responds.

use super::line::{Line, Target};
use super::loads;
use crate::lab::Lab;
use crate::sample::Sample;

/// Writes in flight.
const WRITES: usize = 256;

pub(super) fn txn(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "txn";
    let tikv = lab.tikv()?;
    let txn = loads::txn(&tikv, WRITES);
    let put = loads::raw_put(&tikv, WRITES);
    let what = format!("single-key 2PC throughput ÷ RawPut, {WRITES} in flight");
    let line = Line::new(SCENARIO, what).target(Target::AtLeast(0.4));
    Ok(vec![lab.compare(
        line,
        &txn,
        &put,
        Sample::ops_per_second,
    )?])
}
