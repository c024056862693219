//! `cargo xtask bench`: builds the server and the load generator in release mode, installs the
//! systems that they are compared with, and runs the benchmarks.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use clap::Args;

use crate::compile::{self, Profile};
use crate::optimize;
use crate::process::{ask, run};
use crate::setup::{self, Machine};

/// The scenarios to measure, and where the report goes.
#[derive(Args)]
pub(crate) struct Plan {
    /// Only this scenario; can be given several times. `--list` prints their names.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Only the scenarios behind the tables of the README. Most need other programs, such as TiKV.
    #[arg(long, conflicts_with = "only")]
    headline: bool,
    /// Run the growth test instead: CPU and memory at N and 10 N. --only and --list refer to its
    /// rows.
    #[arg(long, conflicts_with_all = ["headline", "quick", "save", "renew"])]
    growth: bool,
    /// Run careless clients against three servers of 512 MiB instead: each alone, then all at once.
    /// --only and --list refer to their cases.
    #[arg(long, conflicts_with_all = ["growth", "headline", "quick", "save", "renew"])]
    careless: bool,
    /// Multiply each N of the growth test by this.
    #[arg(long, value_name = "FACTOR", requires = "growth")]
    scale: Option<f64>,
    /// Take a third of the time, with noisier measurements.
    #[arg(long)]
    quick: bool,
    /// Measure the server as `dist` builds it, with LTO and PGO. That build takes long.
    #[arg(long, conflicts_with_all = ["list", "renew"])]
    optimized: bool,
    /// Print the scenarios and measure nothing.
    #[arg(long)]
    list: bool,
    /// Write the report to docs/bench instead of target/bench. With --only, the other scenarios
    /// keep their results there.
    #[arg(long)]
    save: bool,
    /// Render the report in docs/bench again with the current notes, and measure nothing.
    #[arg(long)]
    renew: bool,
}

/// Builds and measures.
pub(crate) fn bench(machine: &Machine, plan: &Plan) -> anyhow::Result<()> {
    if !plan.list && !plan.renew && !plan.growth && !plan.careless {
        install_etcd(machine);
    }
    let programs = match plan.optimized {
        true => optimize::build_programs(machine, &["tikv-ctl", "bench"])?,
        false => {
            let programs = ["tikv-server", "tikv-ctl", "bench"];
            compile::programs(machine, Profile::Release, &programs)?
        }
    };

    let target = machine.target_directory();
    let mut measure = Command::new(programs.join("bench"));
    measure.current_dir(machine.repo().root());
    // Servers keep their data below the target directory, which is on a disk; /tmp may not be.
    let data = target.join("bench-data");
    fs::create_dir_all(&data).with_context(|| format!("create {}", data.display()))?;
    measure.env("TMPDIR", &data);
    // Under overload the server rejects thousands of requests per second. A backtrace for each of
    // these errors would take CPU from the server.
    measure.env("RUST_LIB_BACKTRACE", "0");
    measure.env("TIKV_TEST_BINARIES", &programs);
    measure.args(arguments(plan));
    let out = match plan.save || plan.renew {
        true => PathBuf::from("docs/bench"),
        false => target.join("bench"),
    };
    measure.arg("--out").arg(out);
    if let Some(path) = find("etcd") {
        measure.args(["--etcd", &path]);
    }
    if let Some(date) = ask(Command::new("date").arg("+%F")) {
        measure.args(["--date", &date]);
    }
    let describe = ["describe", "--always", "--dirty", "--abbrev=12"];
    if let Some(commit) = ask(machine.repo().git().args(describe)) {
        measure.args(["--commit", &commit]);
    }
    run(&mut measure)
}

fn arguments(plan: &Plan) -> Vec<String> {
    let mut arguments = Vec::new();
    if plan.list {
        arguments.push("--list".to_owned());
    }
    if plan.headline {
        arguments.push("--headline".to_owned());
    }
    if plan.growth {
        arguments.push("--growth".to_owned());
    }
    if plan.careless {
        arguments.push("--careless".to_owned());
    }
    if let Some(scale) = plan.scale {
        arguments.extend(["--scale".to_owned(), scale.to_string()]);
    }
    if plan.renew {
        arguments.push("--renew".to_owned());
    }
    if plan.save && !plan.only.is_empty() {
        arguments.push("--amend".to_owned());
    }
    if plan.quick {
        arguments.extend(["--mode".to_owned(), "quick".to_owned()]);
    }
    for name in &plan.only {
        arguments.extend(["--only".to_owned(), name.clone()]);
    }
    arguments
}

/// Installs etcd if it is missing. If that fails, only the comparisons with it are skipped.
fn install_etcd(machine: &Machine) {
    if find("etcd").is_some() {
        return;
    }

    println!("bench: etcd is missing");
    if let Err(error) = setup::install_packages(machine.repo(), &["etcd-server"]) {
        println!("bench: the comparisons with it are skipped: {error:#}");
    }
}

fn find(program: &str) -> Option<String> {
    ask(Command::new("sh").args(["-c", "command -v \"$0\"", program]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_passed_on() {
        let plan = Plan {
            only: vec!["counts".to_owned(), "txn".to_owned()],
            headline: false,
            growth: false,
            careless: false,
            scale: None,
            quick: true,
            optimized: false,
            list: false,
            save: false,
            renew: false,
        };
        assert_eq!(
            arguments(&plan).join(" "),
            "--mode quick --only counts --only txn"
        );
    }
}
