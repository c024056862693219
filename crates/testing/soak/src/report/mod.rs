//! Writes the report of a run, finished or not: Markdown, and plots over time.

mod goals;
mod plot;

pub(crate) use self::goals::Verdict;
use self::goals::{Bound, Goal};
use crate::console;
use crate::flags::Settings;
use crate::monitor::{GIB, MIB, Summary};
use crate::plan::{Demand, Step};
use crate::state::{Directory, State};

pub(crate) const KILLED_EXPLANATION: &str = "The program was killed, and has forgotten its last \
    writes. It cannot tell a lost row from one that it has deleted, so this run cannot meet the \
    goal for wrong or lost values. A new run needs another --dir.";

const REPORT: &str = "report.md";
const PLOTS: &str = "plots.svg";

/// Writes the files, and prints the goals.
pub(crate) fn write(directory: &Directory, state: &State) -> anyhow::Result<Verdict> {
    let verdict = goals::verdict(state);

    let samples = directory.samples()?;
    if samples.is_empty() {
        return Ok(verdict);
    }

    let sentence = match verdict {
        Verdict::Met => "All goals are met.",
        Verdict::Missed => "A goal is missed or not measured.",
        Verdict::Failed => "The run has failed.",
        Verdict::Unfinished => "The run is unfinished. The same command goes on with it.",
    };

    let mut goals = goals_table(state);
    if state.was_killed {
        goals = format!("{goals}\n\n{KILLED_EXPLANATION}");
    }

    let mut sections = vec![
        "# Endurance run".to_owned(),
        sentence.to_owned(),
        conditions(state),
        goals.clone(),
        format!("![Throughput, latency, memory, CPU and data over time]({PLOTS})"),
        "## Steps".to_owned(),
        steps_table(state),
    ];
    sections.extend(errors(state));

    directory.replace(PLOTS, plot::render(&samples)?.as_bytes())?;
    directory.replace(REPORT, (sections.join("\n\n") + "\n").as_bytes())?;

    console::print_line(&format!("\n{goals}\n\n{sentence}"));
    console::print_line(&format!("report: {}", directory.path(REPORT).display()));
    Ok(verdict)
}

fn conditions(state: &State) -> String {
    let settings = &state.settings;

    let mut lines = vec![
        format!(
            "{:.0} minutes of load, of which {:.0} without a restart",
            state.totals.load_seconds / 60.0,
            state.totals.seconds_without_restart / 60.0
        ),
        format!("{} of values that do not compress", settings.data),
    ];

    if settings.has_own_servers() {
        lines.extend(own_servers(settings));
    } else {
        lines.push("a given cluster, without faults".to_owned());
    }

    lines.push(if settings.has_log() {
        format!("a log backup of {} % of the rows", settings.logged_percent)
    } else {
        "no log backup".to_owned()
    });

    if let Some(comparison) = &state.log_backup.comparison {
        lines.push(format!("the log check says: {comparison}"));
    }

    Vec::from_iter(lines.iter().map(|line| format!("- {line}"))).join("\n")
}

fn own_servers(settings: &Settings) -> Vec<String> {
    let own = &settings.own;
    let release = env!("CARGO_PKG_VERSION");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);

    let mut lines = vec![
        format!("three servers of {release} with TLS and encryption"),
        format!("{cores} cores for the servers and the load generator together"),
        match own.memory.bytes() {
            0 => "**no memory limit**".to_owned(),
            _ => format!("an enforced limit of {} for each server", own.memory),
        },
        match own.released_server {
            Some(_) => "an upgrade from an earlier release".to_owned(),
            None => "a rolling restart in place of the upgrade".to_owned(),
        },
    ];

    lines.extend(
        own.config
            .iter()
            .map(|line| format!("the setting `{line}`")),
    );
    lines
}

fn goals_table(state: &State) -> String {
    let head = ["| | result | goal | |", "|---|--:|--:|---|"].map(str::to_owned);
    let rows = goals::goals(state).into_iter().map(|goal| goal_row(&goal));

    Vec::from_iter(head.into_iter().chain(rows)).join("\n")
}

fn goal_row(goal: &Goal) -> String {
    let rounded = |bound: f64| (bound * 100.0).round() / 100.0;

    let (bound, decimals) = match goal.bound {
        Bound::Zero => ("0".to_owned(), 0),
        Bound::AtMost(bound) => (format!("≤ {}", rounded(bound)), 2),
        Bound::AtLeast(bound) => (format!("≥ {}", rounded(bound)), 2),
    };

    let (figure, verdict) = match goal.figure {
        Err(reason) => (String::new(), reason.text()),
        Ok(figure) if goal.is_met() => (format!("{figure:.decimals$}"), "met"),
        Ok(figure) => (format!("{figure:.decimals$}"), "**missed**"),
    };
    format!("| {} | {figure} | {bound} | {verdict} |", goal.name)
}

fn steps_table(state: &State) -> String {
    let head = [
        "| step | min | memory, MiB | data, GiB | regions | ops/s | failed | not sent | p50, ms | \
         p99, ms | max, ms | no write, s | CPU, µs/op |",
        "|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|",
    ];
    let finished = state.finished.iter();
    let rows = finished.map(|(step, summary)| step_row(*step, summary));

    Vec::from_iter(head.map(str::to_owned).into_iter().chain(rows)).join("\n")
}

fn step_row(step: Step, summary: &Summary) -> String {
    let cell = |figure: Option<f64>, unit: f64, decimals: usize| match figure {
        Some(figure) => format!("{:.decimals$}", figure / unit),
        None => String::new(),
    };

    let mut cells = vec![
        step.name().to_owned(),
        format!("{:.1}", summary.seconds / 60.0),
        cell(summary.memory_bytes, MIB, 0),
        cell(summary.last_data_bytes, GIB, 2),
        cell(summary.last_regions, 1.0, 0),
    ];

    let load_cells = [
        format!("{:.0}", summary.rate()),
        summary.failed.to_string(),
        summary.not_sent.to_string(),
        format!("{:.1}", summary.p50_ms),
        format!("{:.1}", summary.p99_ms),
        format!("{:.0}", summary.max_ms),
        format!("{:.2}", summary.write_pause_seconds),
        cell(summary.cpu_us_per_operation, 1.0, 0),
    ];
    match step.demand() {
        Demand::None => cells.extend(load_cells.map(|_| String::new())),
        _ => cells.extend(load_cells),
    }

    format!("| {} |", cells.join(" | "))
}

/// Returns a section with the problems, and the first failed operation of each step.
fn errors(state: &State) -> Option<String> {
    let failures = state.finished.iter().filter_map(|(step, summary)| {
        let error = summary.first_error.as_ref()?;
        Some(format!(
            "first failure of the step {}: {error}",
            step.name()
        ))
    });

    let problems = state.problems.descriptions.iter().cloned();
    let lines = Vec::from_iter(problems.chain(failures));

    (!lines.is_empty()).then(|| format!("## Errors\n\n```text\n{}\n```", lines.join("\n")))
}
