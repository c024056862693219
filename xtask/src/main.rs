//! The subcommands and their flags. Each has its own module; this one must never do their work.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its output"
)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};

mod bench;
mod chaos;
mod ci;
mod codegen;
mod compile;
mod dist;
mod fuzz;
mod lint;
mod optimize;
mod process;
mod promises;
mod repo;
mod run;
mod setup;
mod sim;
mod test;
mod tidy;
mod timings;
mod tree;
mod workspace;

use compile::Profile;
use repo::Repo;

/// The commands of this workspace.
#[derive(Parser)]
#[command(name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Set the machine up, build the server and start it.
    Run {
        /// Use a release build.
        #[arg(long)]
        release: bool,
        /// Flags for the server, after `--`.
        #[arg(last = true)]
        flags: Vec<String>,
    },
    /// Set the machine up, build all programs and start a cluster of three servers, which ends with
    /// Ctrl-C.
    Playground {
        /// Use a release build.
        #[arg(long)]
        release: bool,
        /// Flags for `tikv-ctl playground`, after `--`.
        #[arg(last = true)]
        flags: Vec<String>,
    },
    /// Build and run the tests: all of them, or those of some crates.
    Test(test::Selection),
    /// Install missing system packages, compile RocksDB once, and write .cargo/native.toml.
    Setup,
    /// Check formatting, clippy, rustdoc and the dependencies.
    Lint,
    /// Check layers, forbidden dependencies, sizes, headers, vocabulary and documents.
    Tidy,
    /// Check the public API against the compatibility lists, and add new items to them.
    Promises {
        /// Write nothing; fail if a listed item is gone or has changed, or an item is not listed.
        #[arg(long)]
        check: bool,
    },
    /// Write the generated documents.
    Codegen {
        /// Write nothing; fail if a generated document is stale.
        #[arg(long)]
        check: bool,
    },
    /// Run the tests with BLESS=1, which rewrites golden files with the current output.
    Bless(test::Selection),
    /// Measure the server against its goals, with etcd, Redis and RocksDB beside it.
    Bench(bench::Plan),
    /// Fuzz a decoder.
    Fuzz(fuzz::Fuzzing),
    /// Simulate whole clusters with faults in one thread. A seed reproduces a run.
    Sim(sim::Seeds),
    /// Inject faults into real servers under client load.
    Chaos(chaos::Campaign),
    /// Build tikv-server with LTO and profile-guided optimisation, as `dist` does.
    Optimize,
    /// Make a Debian package and a tarball of the three programs.
    Dist(dist::Plan),
    /// Run every check of .ci/run: setup, tidy, promises --check, lint, codegen --check, test.
    Ci,
}

fn main() -> ExitCode {
    match Repo::find().and_then(|repo| execute(&repo, Arguments::parse().command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn execute(repo: &Repo, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Run { release, flags } => {
            run::run(&setup::setup(repo)?, Profile::of(release), &flags)
        }
        Command::Playground { release, flags } => {
            run::playground(&setup::setup(repo)?, Profile::of(release), &flags)
        }
        Command::Test(selection) => test::test(repo, &selection),
        Command::Setup => setup::setup(repo).map(drop),
        Command::Lint => lint::lint(&setup::setup(repo)?, lint::Deny::IfInstalled),
        Command::Tidy => tidy::tidy(repo),
        Command::Promises { check } => {
            let mode = if check {
                promises::Mode::Check
            } else {
                promises::Mode::Add
            };
            promises::promises(repo, mode)
        }
        Command::Codegen { check } => {
            let mode = if check {
                codegen::Mode::Check
            } else {
                codegen::Mode::Write
            };
            codegen::codegen(&setup::setup(repo)?, mode)
        }
        Command::Bless(selection) => test::bless(repo, &selection),
        Command::Bench(plan) => bench::bench(&setup::setup(repo)?, &plan),
        Command::Fuzz(fuzzing) => fuzz::fuzz(&setup::setup(repo)?, &fuzzing),
        Command::Sim(seeds) => sim::sim(&setup::setup(repo)?, &seeds),
        Command::Chaos(campaign) => chaos::chaos(&setup::setup(repo)?, &campaign),
        Command::Optimize => optimize::optimize(&setup::setup(repo)?),
        Command::Dist(plan) => dist::dist(&setup::setup(repo)?, &plan),
        Command::Ci => ci::ci(repo),
    }
}
