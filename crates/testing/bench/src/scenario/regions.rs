//! The recovery time after a crash.

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::target::Tikv;

/// The number of regions in that log.
const LOG_REGIONS: usize = 100;
/// Rows of this size and total almost fill a memtable of 128 MiB.
const SMALL_VALUE_BYTES: u64 = 100;
const UNFLUSHED_BYTES: u64 = 80 << 20;

/// A busy store writes no WAL, so it must apply all unflushed rows again from its Raft log.
pub(super) fn crash_under_load(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let bytes = lab.settings.amount(UNFLUSHED_BYTES);

    let crash = || {
        let tikv = Tikv::start(lab)?;
        let regions = tikv.fill_regions(LOG_REGIONS, bytes, SMALL_VALUE_BYTES)?;

        tikv.crash(lab, regions)
    };
    let all_serve = lab.progress.during(
        "crash-under-load: write small rows, kill the server, start it",
        crash,
        |all_serve| format!("all regions serve after {all_serve:.1?}"),
    )?;

    let rows = bytes / SMALL_VALUE_BYTES;
    let what = format!("time until all {LOG_REGIONS} regions serve after a crash under write load");
    let line = Line::new("crash-under-load", what)
        .value(all_serve.as_secs_f64(), "s")
        .target(Target::AtMost(10.0))
        .remark(format!("{rows} rows were written"));
    Ok(vec![line])
}
