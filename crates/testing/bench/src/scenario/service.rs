//! The idle server, and TSO throughput.

use std::time::{Duration, Instant};

use anyhow::Context;

use super::line::{Line, Target};
use super::loads;
use crate::lab::Lab;
use crate::sample::Sample;
use crate::target::Tikv;

/// Streams of timestamps.
const TSO_STREAMS: usize = 8;
/// Timestamps per request. A client under load requests up to 10,000.
const TSO_BATCH: u32 = 256;

/// Returns the memory of a server after it has been idle for `settle`, or up to 3 times as long
/// while the value still changes.
fn settled_bytes(tikv: &Tikv, settle: Duration) -> anyhow::Result<u64> {
    let begin = Instant::now();
    let mut last = tikv.server.resident_bytes()?;
    loop {
        // The idle period is part of the measurement. The loop ends after at most 3 × `settle`.
        std::thread::sleep(settle / 5);
        let now = tikv.server.resident_bytes()?;
        let calm = now.abs_diff(last) <= last / 200;
        if (calm && begin.elapsed() >= settle) || begin.elapsed() >= 3 * settle {
            return Ok(now);
        }
        last = now;
    }
}

/// Returns the median.
fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

pub(super) fn idle_server(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "idle-server";
    const MIB: f64 = 1024.0 * 1024.0;
    let settle = lab.settings.settle;
    let (mut sizes, mut times) = (Vec::new(), Vec::new());
    for _ in 0..lab.settings.starts {
        let (bytes, ready) = lab.progress.during(
            "idle-server: start",
            || {
                let tikv = Tikv::start(lab)?;
                Ok((settled_bytes(&tikv, settle)?, tikv.server.ready_after()))
            },
            |(bytes, ready)| {
                let mib = *bytes as f64 / MIB;
                format!(
                    "{mib:.0} MiB, ready after {:.0} ms",
                    ready.as_secs_f64() * 1e3
                )
            },
        )?;
        sizes.push(bytes as f64 / MIB);
        times.push(ready.as_secs_f64() * 1e3);
    }
    let of = format!("median of {} starts", times.len());
    Ok(vec![
        Line::new(SCENARIO, "resident memory of an idle standalone server")
            .value(median(sizes).context("no starts")?, "MiB")
            .target(Target::AtMost(80.0))
            .remark(of.clone()),
        Line::new(SCENARIO, "startup time until ready")
            .value(median(times).context("no starts")?, "ms")
            .target(Target::AtMost(700.0))
            .remark(of),
    ])
}

pub(super) fn tso(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "tso";
    let tikv = lab.tikv()?;
    let load = loads::timestamps(&tikv, TSO_STREAMS, TSO_BATCH);
    let per_core = |sample: &Sample| {
        let cpu = sample.server_cpu_us.unwrap_or_default() / 1e6;
        sample.items as f64 / cpu.max(f64::MIN_POSITIVE) / 1e6
    };
    let goal = Target::AtLeast(3.0);
    let rate = lab.repeat(Some(goal), |lab, round| {
        Ok(per_core(&lab.in_round(SCENARIO, &load, 'A', round)?))
    })?;
    let what = format!("TSO timestamps per second per core, {TSO_BATCH} per request");
    Ok(vec![
        Line::new(SCENARIO, what)
            .estimate(rate, "million")
            .target(goal),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(Vec::new()), None);
    }
}
