//! The report: a terminal table, JSON, Markdown and an SVG plot.
//!
//! All formats derive from [`Report`], which is the JSON, so a saved report can be rendered again.

mod headline;
mod markdown;
mod plot;
mod table;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::procfs;
use crate::scenario::{Line, Run, SCENARIOS};

pub use table::table;

/// The results of one invocation of the load generator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The date, such as `2026-01-31`.
    pub date: String,
    /// The commit that was measured.
    pub commit: String,
    /// `default`, `quick` or `smoke`.
    pub mode: String,
    /// The machine that ran the benchmark.
    pub machine: Machine,
    /// The measurements.
    pub lines: Vec<Line>,
    /// The runs that the measurements were computed from.
    pub runs: Vec<Run>,
    /// The scenarios whose results come from later invocations.
    #[serde(default)]
    pub amendments: Vec<Amendment>,
}

/// Scenarios that were measured separately from the rest of a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Amendment {
    /// The scenario names.
    pub scenarios: Vec<String>,
    /// Date, commit, mode and machine.
    pub origin: String,
}

/// The properties of the machine that affect the results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The CPU model.
    pub processor: String,
    /// The number of cores, which the server and the load generator share.
    pub processors: usize,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// The version of the kernel.
    pub kernel: String,
    /// The 1-minute load average before the benchmark.
    pub load_before: f64,
}

impl Machine {
    /// Describes the current machine.
    pub fn look() -> Machine {
        let (processor, processors) = procfs::processors();
        Machine {
            processor,
            processors,
            memory_bytes: procfs::memory_bytes(),
            kernel: procfs::kernel(),
            load_before: procfs::load_average(),
        }
    }
}

/// The paths of a saved report.
#[derive(Clone, Debug)]
pub struct Saved {
    /// The JSON file.
    pub json: PathBuf,
    /// The Markdown file.
    pub markdown: PathBuf,
    /// The SVG plot.
    pub plot: PathBuf,
}

/// Explanations of missed goals, written by hand: a section for each scenario.
const NOTES: &str = "NOTES.md";

impl Report {
    /// Returns this report with the scenarios of `newer` in place of its own.
    #[must_use]
    pub fn amended(mut self, newer: Report) -> Report {
        let mut scenarios: Vec<_> = newer.lines.iter().map(|it| it.scenario.clone()).collect();
        scenarios.dedup();
        let place = |name: &str| SCENARIOS.iter().position(|it| it.name == name);
        self.lines.retain(|it| !scenarios.contains(&it.scenario));
        self.lines.extend(newer.lines);
        self.lines.sort_by_key(|it| place(&it.scenario));
        self.runs.retain(|it| !scenarios.contains(&it.scenario));
        // A failed scenario has runs but no lines.
        self.runs.extend(
            newer
                .runs
                .into_iter()
                .filter(|it| scenarios.contains(&it.scenario)),
        );
        self.runs.sort_by_key(|it| place(&it.scenario));
        for earlier in &mut self.amendments {
            earlier.scenarios.retain(|it| !scenarios.contains(it));
        }
        let origin = format!(
            "{}, commit {}, mode: {}, on {} × {}",
            newer.date, newer.commit, newer.mode, newer.machine.processors, newer.machine.processor
        );
        self.amendments.push(Amendment { scenarios, origin });
        self.amendments.retain(|it| !it.scenarios.is_empty());
        self
    }

    /// Writes `latest.json`, `REPORT.md` and `plot.svg` into `directory`. For each scenario with a
    /// missed goal, the report links to its section of `NOTES.md` in that directory.
    pub fn save(&self, directory: &Path) -> anyhow::Result<Saved> {
        fs::create_dir_all(directory)
            .with_context(|| format!("failed to create {}", directory.display()))?;
        let notes = fs::read_to_string(directory.join(NOTES)).unwrap_or_default();
        let saved = Saved {
            json: directory.join("latest.json"),
            markdown: directory.join("REPORT.md"),
            plot: directory.join("plot.svg"),
        };
        let write = |path: &Path, text: String| {
            fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
        };
        write(&saved.json, self.to_json()? + "\n")?;
        write(&saved.markdown, self.markdown(&notes))?;
        write(&saved.plot, self.plot()?)?;
        Ok(saved)
    }

    /// Serializes the report as JSON.
    pub fn to_json(&self) -> anyhow::Result<String> {
        serde_json::to_string_pretty(self).context("failed to serialize the report")
    }

    /// Parses the output of [`Report::to_json`].
    pub fn from_json(text: &str) -> anyhow::Result<Report> {
        serde_json::from_str(text).context("failed to parse the report")
    }

    /// Renders the report as Markdown, with links to the explanations that `notes` has.
    pub fn markdown(&self, notes: &str) -> String {
        markdown::render(self, notes)
    }

    /// Returns the Markdown table that the top-level README shows.
    pub fn front_page(&self) -> String {
        headline::render_front_page(self)
    }

    /// Returns the Markdown summary with which the report begins.
    pub fn headline(&self) -> String {
        headline::render(self)
    }

    /// Returns whether the headline has a row for this scenario.
    pub fn is_headline(scenario: &str) -> bool {
        headline::uses(scenario)
    }

    /// Renders the plot as SVG: the comparison with TiKV if there is one, and else all goals.
    pub fn plot(&self) -> anyhow::Result<String> {
        plot::render(self)
    }
}

/// Formats a value with about three significant digits.
fn format_value(value: f64) -> String {
    let size = value.abs();
    if size >= 1000.0 {
        grouped(value.round() as i64)
    } else if size >= 100.0 {
        format!("{value:.0}")
    } else if size >= 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.2}")
    }
}

/// Formats 1234567 as 1,234,567.
fn grouped(value: i64) -> String {
    let digits = value.unsigned_abs().to_string();
    let mut text = String::new();
    if value < 0 {
        text.push('-');
    }
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a value with its unit.
fn with_unit(value: f64, unit: &str) -> String {
    match unit {
        "" => format_value(value),
        "/s" => format!("{}/s", format_value(value)),
        unit => format!("{} {unit}", format_value(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_significant_digits() {
        assert_eq!(format_value(0.6951), "0.70");
        assert_eq!(format_value(14.26), "14.3");
        assert_eq!(format_value(312.4), "312");
        assert_eq!(format_value(1_234_567.0), "1,234,567");
        assert_eq!(format_value(-1234.0), "-1,234");
        assert_eq!(with_unit(64.0, "KiB"), "64.0 KiB");
        assert_eq!(with_unit(5000.0, "/s"), "5,000/s");
    }
}
