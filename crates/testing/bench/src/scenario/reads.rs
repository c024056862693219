//! Reads of cached values.

use std::sync::Arc;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::load::{Batched, on_thread};
use crate::sample::Sample;
use crate::sequential::Estimate;
use crate::target::Rocks;

/// Unary requests in flight.
const UNARY: usize = 64;
/// Requests in flight through BatchCommands.
const BATCHED: usize = 128;
/// Scans in flight: enough for every core, few enough that none waits long.
const SCANS: usize = 4;

pub(super) fn batch_kv_get(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tikv = lab.tikv()?;
    let unary = loads::kv_get(&tikv, UNARY);
    against_unary(lab, "batch-kv-get", Batched::KvGet, &unary)
}

pub(super) fn batch_raw_get(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tikv = lab.tikv()?;
    let unary = loads::raw_get(&tikv, UNARY);
    against_unary(lab, "batch-raw-get", Batched::RawGet, &unary)
}

fn against_unary(
    lab: &mut Lab,
    scenario: &'static str,
    kind: Batched,
    unary: &Load<'_>,
) -> anyhow::Result<Vec<Line>> {
    let tikv = lab.tikv()?;
    let batched = loads::batched(&tikv, BATCHED, kind);
    let what = format!("batched {kind:?} throughput ({BATCHED} in flight) ÷ unary");
    let line = Line::new(scenario, what).target(Target::AtLeast(4.0));

    let line = lab.compare(line, &batched, unary, Sample::ops_per_second)?;
    Ok(vec![line])
}

pub(super) fn kv_scan(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "kv-scan";
    let tikv = lab.tikv()?;
    let rocks = Arc::new(Rocks::open()?);

    let scan = loads::kv_scan(&tikv, SCANS);
    let iterator = Load::new("RocksDB iterator, 1 threads", |timing| {
        let rocks = rocks.clone();
        on_thread(timing, move |random| rocks.scan(random))
    });

    let goal = Target::AtLeast(0.6);
    let mut per_core = Vec::new();
    let rows = lab.repeat(Some(goal), |lab, round| {
        let (ours, bare) = lab.pair(SCENARIO, &scan, &iterator, round)?;
        per_core.push(rows_per_cpu_second(&ours) / rows_per_cpu_second(&bare));
        Ok(ours.items_per_second() / bare.items_per_second())
    })?;
    Ok(vec![
        Line::new(
            SCENARIO,
            "KvScan rows/s (1,000 rows) ÷ bare RocksDB iterator",
        )
        .estimate(rows, "")
        .target(goal),
        Line::new(
            SCENARIO,
            "KvScan rows per server CPU second ÷ bare RocksDB iterator",
        )
        .estimate(Estimate::of(&per_core), ""),
    ])
}

/// Returns the rows per CPU second of the server, or of this process if there is no server.
fn rows_per_cpu_second(sample: &Sample) -> f64 {
    let spent = sample.server_cpu_us.unwrap_or(sample.client_cpu_us);
    sample.items as f64 / (spent / 1e6).max(f64::MIN_POSITIVE)
}
