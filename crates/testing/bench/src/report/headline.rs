//! The headline rows of a report, and those of the top-level README. A row stands for one
//! measurement or for a group of them.

use std::fmt::Write as _;

use super::table::goal;
use super::{Report, format_value, with_unit};
use crate::scenario::{Line, Verdict};
use crate::sequential::Estimate;

const PER_CPU_SECOND: &str = "per server CPU-second ÷ TiKV";

/// Selects the lines of `scenario` whose label contains all of `phrases`.
struct Selection {
    label: &'static str,
    scenario: &'static str,
    phrases: &'static [&'static str],
}

const fn select(
    label: &'static str,
    scenario: &'static str,
    phrases: &'static [&'static str],
) -> Selection {
    Selection {
        label,
        scenario,
        phrases,
    }
}

/// Operations per CPU-second of the servers, as a multiple of TiKV's.
#[rustfmt::skip]
const BESIDE_TIKV: [Selection; 8] = [
    select("YCSB on 12 regions, raw", "ycsb", &[" raw,", PER_CPU_SECOND]),
    select("YCSB on 12 regions, transactions", "ycsb", &[" txn,", PER_CPU_SECOND]),
    select("YCSB with default settings", "ycsb-defaults", &[PER_CPU_SECOND]),
    select("YCSB on data of ten block caches", "ycsb-large", &["block caches", PER_CPU_SECOND]),
    select("YCSB with 64 KB values", "ycsb-large", &["64 KB", PER_CPU_SECOND]),
    select("sysbench point select", "sysbench", &["point_select", PER_CPU_SECOND]),
    select("sysbench read-write", "sysbench", &["read_write", PER_CPU_SECOND]),
    select("TPC-C", "tpcc", &[PER_CPU_SECOND]),
];

#[rustfmt::skip]
const OTHERS: [Selection; 8] = [
    select("Lowest YCSB throughput ÷ TiKV", "ycsb-defaults", &["throughput ÷ TiKV"]),
    select("Highest YCSB p99 latency ÷ TiKV", "ycsb-defaults", &["p99 ÷ TiKV"]),
    select("CPU of a follower read ÷ a leader read", "replica-reads", &["follower read"]),
    select("HTTP gets ÷ etcd's gateway", "http-api", &["gets", "÷ etcd"]),
    select("HTTP puts ÷ etcd's gateway", "http-api", &["puts", "÷ etcd"]),
    select("Median failover after a kill", "failover", &["median", "killed"]),
    select("Recovery from a crash under write load", "crash-under-load", &[]),
    select("Memory of an idle server", "idle-server", &["memory"]),
];

/// Returns whether a headline row needs this scenario.
pub(super) fn uses(scenario: &str) -> bool {
    let mut selections = BESIDE_TIKV.iter().chain(&OTHERS);
    selections.any(|selection| selection.scenario == scenario)
}

/// A headline row with at least one result.
pub(super) struct Row {
    pub(super) label: &'static str,
    /// The geometric mean of the results.
    pub(super) mean: f64,
    lowest: f64,
    highest: f64,
    /// They share their unit and their goal.
    pub(super) lines: Vec<Line>,
}

impl Row {
    fn of(report: &Report, selection: &Selection) -> Option<Row> {
        let is_selected = |line: &&Line| {
            let mut phrases = selection.phrases.iter();
            line.scenario == selection.scenario
                && line.value.is_some()
                && phrases.all(|phrase| line.what.contains(phrase))
        };
        let lines: Vec<Line> = report.lines.iter().filter(is_selected).cloned().collect();
        let values: Vec<f64> = lines.iter().filter_map(|line| line.value).collect();

        Some(Row {
            label: selection.label,
            lowest: values.iter().copied().reduce(f64::min)?,
            highest: values.iter().copied().reduce(f64::max)?,
            mean: Estimate::of(&values).value,
            lines,
        })
    }

    fn result(&self) -> String {
        let mean = with_unit(self.mean, &self.lines[0].unit);
        if self.lines.len() == 1 {
            return mean;
        }

        let lowest = format_value(self.lowest);
        let highest = format_value(self.highest);
        format!("{mean} ({lowest} to {highest})")
    }

    /// Returns the confidence interval of the mean, unless a line has fewer than two rounds.
    fn interval(&self) -> Option<(f64, f64)> {
        let estimate_of = |line: &Line| line.to_estimate().filter(|estimate| estimate.rounds > 1);
        let estimates: Option<Vec<Estimate>> = self.lines.iter().map(estimate_of).collect();

        match estimates?.as_slice() {
            [estimate] => Some(estimate.interval()),
            estimates => Some(Estimate::mean_of(estimates).interval()),
        }
    }

    fn interval_text(&self) -> String {
        match self.interval() {
            Some((low, high)) => format!("{} to {}", format_value(low), format_value(high)),
            None => String::new(),
        }
    }

    fn verdict(&self) -> String {
        let all = self.lines.len();
        let is_met = |line: &&Line| line.verdict() == Verdict::Met;
        let met = self.lines.iter().filter(is_met).count();

        match all {
            _ if met == all => "met".to_owned(),
            1 if self.lines[0].is_inconclusive() => "**not shown**".to_owned(),
            1 => "**missed**".to_owned(),
            _ => format!("**met in {met} of {all}**"),
        }
    }
}

fn rows(report: &Report, selections: &[Selection]) -> Vec<Row> {
    let row = |selection| Row::of(report, selection);
    selections.iter().filter_map(row).collect()
}

pub(super) fn beside_tikv(report: &Report) -> Vec<Row> {
    rows(report, &BESIDE_TIKV)
}

/// Returns the Markdown tables of the rows that the report has results for.
pub(super) fn render(report: &Report) -> String {
    let tables = [
        (
            "Operations per server CPU-second ÷ TiKV",
            beside_tikv(report),
        ),
        ("Other measurements", rows(report, &OTHERS)),
    ];

    let with_rows = tables.iter().filter(|(_, rows)| !rows.is_empty());
    let texts: Vec<String> = with_rows.map(|(title, rows)| table(title, rows)).collect();
    texts.join("\n")
}

/// Returns the table for users: what the plot does not show, without our goals.
pub(super) fn render_front_page(report: &Report) -> String {
    let mut text = "| Other measurements | Result | Interval |\n|---|---:|---:|\n".to_owned();

    for row in rows(report, &OTHERS) {
        let interval = row.interval_text();
        let _ = writeln!(text, "| {} | {} | {interval} |", row.label, row.result());
    }
    text
}

fn table(title: &str, rows: &[Row]) -> String {
    let mut text = format!("| {title} | Result | Interval | Goal | Verdict |\n");
    text.push_str("|---|---:|---:|---:|---|\n");

    for row in rows {
        let label = row.label;
        let result = row.result();
        let interval = row.interval_text();
        let goal = goal(&row.lines[0]);
        let verdict = row.verdict();

        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "| {label} | {result} | {interval} | {goal} | {verdict} |"
        );
    }
    text
}
