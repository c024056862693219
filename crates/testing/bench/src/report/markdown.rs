//! Renders `REPORT.md`: the goals, the explanations of missed goals, and every run.

use std::fmt::Write as _;

use super::table::{caveat, found, goal, interval, rounds};
use super::{Report, format_value};
use crate::scenario::{Line, Run, Verdict};

pub(super) fn render(report: &Report, notes: &str) -> String {
    let mut text = String::new();
    head(&mut text, report);
    let (goals, others): (Vec<&Line>, Vec<&Line>) =
        report.lines.iter().partition(|line| line.target.is_some());
    if !goals.is_empty() {
        text.push_str("\n## Goals\n\n");
        text.push_str(
            "Intervals are 95 % confidence intervals, corrected for repeated looks. An interval \
             marked \"A/A spread\" is only the result ± the difference between two runs of the same \
             load. A row without an interval comes from a single experiment.\n\n\
             | measurement | result | goal | interval | rounds | verdict |\n\
             |---|---:|---:|---:|---:|---|\n",
        );
        for line in &goals {
            row(&mut text, line);
        }
        text.push_str("\n![Result relative to each goal](plot.svg)\n");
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
    runs(&mut text, &report.runs);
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
        "| {} | {} | {} | {} | {} | {verdict}{} |",
        line.what,
        found(line),
        goal(line),
        interval(line),
        rounds(line),
        caveat(line),
    );
}

fn missed(text: &mut String, goals: &[&Line], notes: &str) {
    let mut explained: Vec<&str> = Vec::new();
    for line in goals {
        let clear = matches!(line.verdict(), Verdict::Met | Verdict::Shown);
        if clear || explained.contains(&line.scenario.as_str()) {
            continue;
        }
        if explained.is_empty() {
            text.push_str("\n### Missed goals\n");
        }
        explained.push(&line.scenario);
        let reason = match (section(notes, &line.scenario), line.remark.as_str()) {
            (Some(note), _) => note.to_owned(),
            (None, remark) if remark.is_empty() || remark.ends_with(" rounds") => {
                "Not explained yet.".to_owned()
            }
            (None, remark) => format!("{remark}."),
        };
        let _ = writeln!(text, "\n**{}** ({}). {reason}", line.what, line.scenario);
    }
}

/// Returns the text under the heading `## name`.
fn section<'a>(notes: &'a str, name: &str) -> Option<&'a str> {
    let heading = format!("## {name}\n");
    let at = if notes.starts_with(&heading) {
        0
    } else {
        notes.find(&format!("\n{heading}"))? + 1
    };
    let body = &notes[at + heading.len()..];
    let end = body.find("\n## ").unwrap_or(body.len());
    Some(body[..end].trim()).filter(|body| !body.is_empty())
}

fn runs(text: &mut String, runs: &[Run]) {
    if runs.is_empty() {
        return;
    }
    text.push_str(
        "\n## Runs\n\nCPU time is per operation, in microseconds; latencies are in \
         microseconds.\n\n\
         | scenario | load | round | operations/s | server CPU | client CPU | p50 | p90 | p99 | \
         p99.9 | max | failed |\n\
         |---|---|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n",
    );
    for run in runs {
        let sample = &run.sample;
        let latency = &sample.latency_us;
        let server = sample
            .server_cpu_us_per_op()
            .map_or_else(String::new, format_value);
        let _ = writeln!(
            text,
            "| {} | {} | {} | {} | {server} | {} | {} | {} | {} | {} | {} | {} |",
            run.scenario,
            run.load,
            run.place,
            format_value(sample.ops_per_second()),
            format_value(sample.client_cpu_us_per_op()),
            format_value(latency.p50),
            format_value(latency.p90),
            format_value(latency.p99),
            format_value(latency.p999),
            format_value(latency.max),
            sample.errors,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::section;

    #[test]
    fn a_section_ends_at_the_next() {
        let notes = "# Notes\n\n## kv-get\n\nToo slow.\nBecause.\n\n## kv-get-more\n\nNo.\n";
        assert_eq!(section(notes, "kv-get"), Some("Too slow.\nBecause."));
        assert_eq!(section(notes, "kv-get-more"), Some("No."));
        assert_eq!(section(notes, "kv"), None);
        assert_eq!(section("## a\n\n## b\nx", "a"), None);
    }
}
