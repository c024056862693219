//! Renders `REPORT.md`: the headline, and then every measurement. The runs are only in the JSON.

use std::fmt::Write as _;

use super::table::{caveat, found, goal, interval, rounds};
use super::{NOTES, Report};
use crate::scenario::{Line, Verdict};

pub(super) fn render(report: &Report, notes: &str) -> String {
    let mut text = String::new();
    head(&mut text, report);

    let headline = report.headline();
    if !headline.is_empty() {
        text.push_str("\n## Headline\n\n");
        text.push_str(
            "A group of measurements shows its geometric mean and its range. Its interval is that \
             of the mean.\n\n",
        );
        text.push_str(&headline);
    }
    text.push_str("\n![Plot of the results](plot.svg)\n");

    let (goals, others): (Vec<&Line>, Vec<&Line>) =
        report.lines.iter().partition(|line| line.target.is_some());
    if !goals.is_empty() {
        text.push_str("\n## Goals\n\n");
        text.push_str(
            "Intervals are 95 % confidence intervals, corrected for repeated looks. An interval \
             marked \"A/A spread\" is only the result ± the difference between two runs of the same \
             load. A row without an interval comes from a single experiment.\n\n\
             | measurement | result | goal | interval | rounds | verdict | remark |\n\
             |---|---:|---:|---:|---:|---|---|\n",
        );
        for line in &goals {
            row(&mut text, line);
        }
        missed(&mut text, &goals, notes);
    }
    if !others.is_empty() {
        text.push_str("\n## For comparison\n\n");
        text.push_str("| measurement | result | remark |\n|---|---:|---|\n");
        for line in others {
            let _ = writeln!(
                text,
                "| {} | {} | {} |",
                line.what,
                found(line),
                line.remark
            );
        }
    }
    text
}

fn head(text: &mut String, report: &Report) {
    let machine = &report.machine;
    let gib = machine.memory_bytes as f64 / f64::from(1 << 30);
    // Writing to a String cannot fail.
    let _ = write!(
        text,
        "# Benchmark report\n\n\
         Written by `cargo xtask bench`; do not edit. How to read it: \
         [benchmarks](../internals/benchmarks.md).\n\n\
         - Date: {}, commit {}, mode: {}\n\
         - Machine: {} × {}, {gib:.0} GiB, Linux {}; server and load generator share it\n\
         - Load average before the measurement: {:.2}\n",
        report.date,
        report.commit,
        report.mode,
        machine.processors,
        machine.processor,
        machine.kernel,
        machine.load_before,
    );
    for amendment in &report.amendments {
        let scenarios = amendment.scenarios.join(", ");
        let _ = writeln!(
            text,
            "- Measured separately ({scenarios}): {}",
            amendment.origin
        );
    }
}

fn row(text: &mut String, line: &Line) {
    let verdict = match line.verdict() {
        Verdict::Missed => "**missed**",
        other => other.word(),
    };
    let _ = writeln!(
        text,
        "| {} | {} | {} | {} | {} | {verdict}{} | {} |",
        line.what,
        found(line),
        goal(line),
        interval(line),
        rounds(line),
        caveat(line),
        line.details(),
    );
}

/// Links to the notes on the scenarios that have missed a goal.
fn missed(text: &mut String, goals: &[&Line], notes: &str) {
    let missed = goals
        .iter()
        .filter(|line| line.verdict() == Verdict::Missed);
    let mut scenarios: Vec<&str> = missed.map(|line| line.scenario.as_str()).collect();
    scenarios.dedup();
    if scenarios.is_empty() {
        return;
    }

    text.push_str("\nThe causes of the missed goals:\n\n");
    for scenario in scenarios {
        let heading = format!("## {scenario}");

        let _ = match notes.lines().any(|line| line == heading) {
            true => writeln!(text, "- [{scenario}]({NOTES}#{scenario})"),
            false => writeln!(text, "- {scenario}: not explained"),
        };
    }
}
