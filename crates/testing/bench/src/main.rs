//! The load generator binary: parses flags, runs the scenarios and writes the report.
//! `cargo xtask bench` starts it.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a program for people at a terminal: printing is its output"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use bench::careless;
use bench::growth::{self, ROWS};
use bench::{Lab, Line, Machine, Progress, Report, SCENARIOS, Settings, Verdict};
use clap::{Parser, ValueEnum};

/// The engines that are measured in this process use the same allocator as the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The largest `--scale`. The keys of the growth test have room for such numbers.
const SCALE_MAX: f64 = 100.0;

/// Benchmarks the server against its baselines. Started by `cargo xtask bench`.
#[derive(Parser)]
#[command(name = "bench")]
struct Flags {
    /// Trade-off between duration and precision
    #[arg(long, value_enum, default_value_t = Mode::Default)]
    mode: Mode,
    /// Run only this scenario; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Run the scenarios behind the headline of the report
    #[arg(long, conflicts_with = "only")]
    headline: bool,
    /// Run the growth test; --only and --list then refer to its rows
    #[arg(long, conflicts_with_all = ["headline", "renew", "amend"])]
    growth: bool,
    /// Run the careless clients; --only and --list then refer to their cases
    #[arg(long, conflicts_with_all = ["growth", "headline", "renew", "amend"])]
    careless: bool,
    /// Multiply the sizes of the growth test by this
    #[arg(long, value_name = "FACTOR", requires = "growth")]
    scale: Option<f64>,
    /// List the scenarios and what they measure
    #[arg(long)]
    list: bool,
    /// Regenerate the report in --out from its JSON and the current notes, without measuring
    #[arg(long)]
    renew: bool,
    /// Keep the results of other scenarios in the report in --out
    #[arg(long)]
    amend: bool,
    /// Path of the etcd binary to compare with
    #[arg(long, value_name = "PROGRAM")]
    etcd: Option<PathBuf>,
    /// Output directory of the report
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    out: PathBuf,
    /// Date to record in the report
    #[arg(long, default_value = "")]
    date: String,
    /// Commit to record in the report
    #[arg(long, default_value = "")]
    commit: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Repeat each measurement until its confidence interval decides the goal
    Default,
    /// Run fewer rounds, for rough results
    Quick,
    /// Only check that every scenario works
    Smoke,
}

impl Mode {
    fn settings(self) -> Settings {
        match self {
            Mode::Default => Settings::DEFAULT,
            Mode::Quick => Settings::QUICK,
            Mode::Smoke => Settings::SMOKE,
        }
    }
}

fn main() -> ExitCode {
    match run(Flags::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(flags: Flags) -> anyhow::Result<()> {
    if flags.growth {
        return run_growth_test(&flags);
    }
    if flags.careless {
        return run_careless_clients(&flags);
    }
    if flags.list {
        for scenario in SCENARIOS {
            println!("{:<18} {}", scenario.name, scenario.about);
        }
        return Ok(());
    }
    if flags.renew {
        return renew(&flags.out);
    }
    let mut names = chosen(&flags.only)?;
    if flags.headline {
        names.retain(|name| Report::is_headline(name));
    }

    let earlier = flags.amend.then(|| saved(&flags.out)).transpose()?;
    bench::kill_children_on_signal().context("failed to install signal handlers")?;
    let machine = Machine::look();
    let progress = Progress::of_stderr();
    if machine.load_before > 0.5 {
        progress.say(&format!(
            "bench: the machine is busy (load {:.2}); the results will be unreliable",
            machine.load_before
        ));
    }
    let mut lab = Lab::new(flags.mode.settings(), flags.etcd, progress)?;
    let mut lines = Vec::new();
    let mut failures = Vec::new();
    for name in names {
        match bench::run_scenario(&mut lab, name) {
            Ok(found) => lines.extend(found),
            // Continue with the other scenarios.
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }
    let report = Report {
        date: flags.date,
        commit: flags.commit,
        mode: format!("{:?}", flags.mode).to_lowercase(),
        machine,
        runs: lab.runs().to_vec(),
        lines,
        amendments: Vec::new(),
    };
    let merged = match earlier {
        Some(earlier) => earlier.amended(report.clone()),
        None => report.clone(),
    };
    let saved = merged
        .save(&flags.out)
        .context("failed to write the report")?;
    println!("\n{}", bench::table(&report.lines));
    println!("{}", count(&report.lines));
    println!("report: {}", saved.markdown.display());
    anyhow::ensure!(failures.is_empty(), "failed: {}", failures.join("; "));
    Ok(())
}

/// Prints the table of the selected rows. Fails if one of them has failed or missed the goal.
fn run_growth_test(flags: &Flags) -> anyhow::Result<()> {
    if flags.list {
        for row in ROWS {
            println!("{:<20} {:>6} {}", row.name, row.size, row.about);
        }
        return Ok(());
    }

    let scale = flags.scale.unwrap_or(1.0);
    anyhow::ensure!(
        scale > 0.0 && scale <= SCALE_MAX,
        "--scale must be above 0, and at most {SCALE_MAX}"
    );

    for name in &flags.only {
        let is_known = ROWS.iter().any(|row| row.name == name);
        anyhow::ensure!(is_known, "there is no row {name}; --list prints them");
    }
    let is_selected =
        |name: &str| flags.only.is_empty() || flags.only.iter().any(|only| only == name);
    let rows = Vec::from_iter(ROWS.iter().filter(|row| is_selected(row.name)));

    bench::kill_children_on_signal().context("failed to install signal handlers")?;
    let progress = Progress::of_stderr();

    let settings = growth::Settings {
        scale,
        ..growth::Settings::DEFAULT
    };

    let mut results = Vec::new();
    let mut failures = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        progress.say(&format!(
            "row {} of {}: {}",
            index + 1,
            rows.len(),
            row.about
        ));

        match growth::measure(row, settings, progress) {
            Ok(result) => {
                if result.is_missed() {
                    failures.push(format!("{} misses the goal", row.name));
                }
                results.push(result);
            }
            // Continue with the other rows.
            Err(error) => failures.push(format!("{} has failed {error:#}", row.name)),
        }
    }

    println!("\n{}", growth::table(&results));
    anyhow::ensure!(failures.is_empty(), "\n{}", failures.join("\n"));
    Ok(())
}

/// Prints the figures of the selected cases. Fails if one of them has missed a goal.
fn run_careless_clients(flags: &Flags) -> anyhow::Result<()> {
    let mut groups = careless::groups();

    if flags.list {
        for group in groups {
            println!("{}", group.name);
        }
        return Ok(());
    }

    for name in &flags.only {
        let is_known = groups.iter().any(|group| group.name == *name);
        anyhow::ensure!(is_known, "there is no case {name}; --list prints them");
    }
    groups.retain(|group| flags.only.is_empty() || flags.only.contains(&group.name));

    bench::kill_children_on_signal().context("failed to install signal handlers")?;
    let progress = Progress::of_stderr();

    let mut failures = Vec::new();
    for group in groups {
        let problems = match group.run(progress) {
            Ok(trial) => {
                println!("{trial}\n");
                trial.problems()
            }
            // Continue with the other cases.
            Err(error) => vec![format!("{error:#}")],
        };

        for problem in problems {
            failures.push(format!("{}: {problem}", group.name));
        }
    }

    anyhow::ensure!(failures.is_empty(), "\n{}", failures.join("\n"));
    Ok(())
}

fn saved(directory: &Path) -> anyhow::Result<Report> {
    let json = directory.join("latest.json");
    let text =
        fs::read_to_string(&json).with_context(|| format!("failed to read {}", json.display()))?;
    Report::from_json(&text)
}

fn renew(directory: &Path) -> anyhow::Result<()> {
    let saved = saved(directory)?.save(directory)?;
    println!("report: {}", saved.markdown.display());
    Ok(())
}

/// The names to run, in the order of the table.
fn chosen(only: &[String]) -> anyhow::Result<Vec<&'static str>> {
    for name in only {
        let known = SCENARIOS.iter().any(|scenario| scenario.name == name);
        anyhow::ensure!(known, "there is no scenario {name}; --list prints them");
    }
    let wanted = |name: &str| only.is_empty() || only.iter().any(|one| one == name);
    let names = SCENARIOS.iter().map(|scenario| scenario.name);
    Ok(names.filter(|name| wanted(name)).collect())
}

fn count(lines: &[Line]) -> String {
    let with = |verdict| {
        lines
            .iter()
            .filter(|line| line.verdict() == verdict)
            .count()
    };
    format!(
        "{} goals met, {} missed ({} of these inconclusive), {} not measured",
        with(Verdict::Met),
        with(Verdict::Missed),
        lines.iter().filter(|line| line.is_inconclusive()).count(),
        with(Verdict::NotMeasured)
    )
}
