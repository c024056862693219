//! The idle memory and the failover time of this build, against those of the last release.

use std::time::Duration;

use anyhow::Context as _;
use test_cluster::{ServerBuilder, TikvServer, resident_bytes};

use super::failover::{LED, WRITTEN_REGIONS, quantile};
use super::line::Line;
use super::rivals;
use crate::lab::Lab;
use crate::target::Trio;

/// Compares three servers with many regions.
pub(super) fn release_failover(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let lines = ["idle memory", "median failover time"].map(|what| {
        let what = format!("3 nodes with {LED} regions: {what} ÷ the last release");
        Line::new("release-failover", what)
    });
    let released = match rivals::program("TIKV_RELEASED_SERVER") {
        Ok(program) => program,
        Err(reason) => return Ok(lines.map(|line| line.remark(&reason)).into()),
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
    let regions = lab.settings.amount(LED) as usize;
    let before = Duration::from_secs(1);
    let after = Duration::from_secs(2);

    lab.progress.during(
        "release-failover: start three servers, let them idle, kill the leader",
        || {
            let mut trio = Trio::start_of(lab, regions, server)?;

            // The idle period is part of the measurement.
            std::thread::sleep(lab.settings.settle);
            let bytes: u64 = trio.of_each(resident_bytes)?.iter().sum();

            let gaps = trio.lose_leader(lab, TikvServer::kill, WRITTEN_REGIONS, before, after)?;
            let gap = quantile(gaps, 0.5).context("no regions")?;
            Ok([bytes as f64 / 1_048_576.0, gap.as_secs_f64() * 1e3])
        },
        |[mib, ms]| format!("{mib:.0} MiB, {ms:.0} ms"),
    )
}
