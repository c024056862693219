//! The growth test: what ten times as many of something cost in CPU time and memory.
//!
//! Each row runs at the sizes N and 10 N, each time on new servers. It is not a scenario, because
//! it has one round, and because a miss fails the run.

mod jobs;
mod rows;
mod site;
mod verdict;

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use tokio::runtime::Runtime;

pub use rows::{ROWS, Row};
pub use verdict::Growth;

use self::site::{Measurement, Site};
use self::verdict::RATIO_MAX;
use crate::{Progress, procfs};

/// The larger size of a row, as a multiple of the smaller.
const FACTOR: usize = 10;

/// The sizes and the precision of a run.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Multiplies the N of each row.
    pub scale: f64,
    /// How long the idle servers are measured before each job.
    pub idle_window: Duration,
}

impl Settings {
    /// The sizes of [`ROWS`].
    pub const DEFAULT: Settings = Settings {
        scale: 1.0,
        idle_window: Duration::from_secs(1),
    };

    /// Only shows that a row works.
    pub const SMOKE: Settings = Settings {
        scale: 0.002,
        idle_window: Duration::from_millis(10),
    };
}

/// The results of one row.
#[derive(Debug)]
pub struct RowResult {
    name: &'static str,
    size: usize,
    small: Measurement,
    large: Measurement,
}

impl RowResult {
    /// Returns the growth of the CPU time.
    pub fn cpu(&self) -> Growth {
        Growth::of(self.small.cpu_seconds, self.large.cpu_seconds)
    }

    /// Returns the growth of the peak memory.
    pub fn memory(&self) -> Growth {
        Growth::of(self.small.memory_mib, self.large.memory_mib)
    }

    /// Returns whether either has grown by more than the goal allows.
    pub fn is_missed(&self) -> bool {
        self.cpu().is_missed() || self.memory().is_missed()
    }
}

/// Measures a row at both of its sizes.
///
/// # Errors
///
/// Fails if a server dies, or if a request fails without naming a limit.
pub fn measure(row: &Row, settings: Settings, progress: Progress) -> anyhow::Result<RowResult> {
    procfs::raise_file_limit();

    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build()?;

    let size = ((row.size as f64 * settings.scale).round() as usize).max(1);
    Ok(RowResult {
        name: row.name,
        size,
        small: measure_size(&runtime, row, size, settings, progress)?,
        large: measure_size(&runtime, row, FACTOR * size, settings, progress)?,
    })
}

fn measure_size(
    runtime: &Runtime,
    row: &Row,
    size: usize,
    settings: Settings,
    progress: Progress,
) -> anyhow::Result<Measurement> {
    let label = format!("{} at {size}", row.name);
    let work = async {
        let site = Site::start(row.job.servers()).await?;
        site.measure(row.job, size, settings.idle_window).await
    };

    let measured = progress.during(&label, || runtime.block_on(work), Measurement::summary);
    measured.with_context(|| format!("at {size}"))
}

/// Formats the results for a terminal.
pub fn table(results: &[RowResult]) -> String {
    let mut text = format!(
        "{:<24} {:>7}  {:>16} {:>11}  {:>16} {:>11}  verdict\n",
        "row", "N", "CPU s: N, 10 N", "ratio", "MiB: N, 10 N", "ratio"
    );

    for result in results {
        let RowResult {
            name,
            size,
            small,
            large,
        } = result;
        let cpu = format!(
            "{:.2}, {:.2}",
            small.cpu_seconds.value, large.cpu_seconds.value
        );
        let memory = format!(
            "{:.0}, {:.0}",
            small.memory_mib.value, large.memory_mib.value
        );

        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{name:<24} {size:>7}  {cpu:>16} {:>11}  {memory:>16} {:>11}  {}{}",
            result.cpu().to_string(),
            result.memory().to_string(),
            verdict::of_row(result.cpu(), result.memory()),
            if large.is_rejected() {
                " (10 N is beyond a limit)"
            } else {
                ""
            },
        );
    }

    let _ = write!(
        text,
        "\nThe goal is a ratio of at most {RATIO_MAX}. With \"≥\", the cost at N is within the \
         noise, so the\nratio is only a lower bound. With \"noise\", both costs are."
    );
    text
}
