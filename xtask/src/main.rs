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
mod book;
mod chaos;
mod ci;
mod codegen;
mod compile;
mod dist;
mod fuzz;
mod lint;
mod markdown;
mod optimize;
mod process;
mod promises;
mod repo;
mod run;
mod setup;
mod sim;
mod soak;
mod template;
mod test;
mod tidy;
mod timings;
mod tree;
mod workspace;

use compile::Profile;
use repo::Repo;
use setup::{Build, Machine};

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
        /// Flags for the server. `-- --help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Set the machine up, build all programs and start a cluster of three servers, which ends with
    /// Ctrl-C.
    Playground {
        /// Use a release build.
        #[arg(long)]
        release: bool,
        /// Flags for `tikv-ctl playground`. `-- --help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Build and run an example of any crate. It shares the build of the playground and the tests.
    Example {
        /// The name of the example, such as first_program.
        name: String,
        /// Arguments for the example.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Build and run the tests that every change must pass, or with --full all tests.
    Test(test::Selection),
    /// Install missing system packages, compile RocksDB for all profiles, and write
    /// .cargo/native.toml.
    Setup,
    /// Check formatting, clippy, rustdoc and the dependencies.
    Lint,
    /// Check layers, forbidden dependencies, sizes, headers and documents.
    Tidy,
    /// Render the manual as a website, with mdBook.
    Book,
    /// Check flags, settings, routes, RPCs and metrics against their lists, and add new ones.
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
    /// Measure the server against its goals, with TiKV, etcd and RocksDB beside it.
    Bench(bench::Plan),
    /// Fuzz a decoder.
    Fuzz(fuzz::Fuzzing),
    /// Simulate whole clusters with faults in one thread. A seed reproduces a run.
    Sim(sim::Seeds),
    /// Inject faults into real servers under client load.
    Chaos(chaos::Campaign),
    /// Run hours of verified load on data far beyond memory, and write a report.
    Soak {
        /// Flags for the run. `-- --help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Build tikv-server with LTO and profile-guided optimisation, as `dist` does.
    Optimize,
    /// Make a Debian package and a tarball of the three programs.
    Dist(dist::Plan),
    /// Build the container image of the three programs, with Podman or Docker.
    Image(dist::ImagePlan),
    /// Run the checks of .ci/run: setup, tidy, promises --check, book, lint, codegen --check, test.
    Ci(ci::Checks),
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
    let for_programs = |profile| setup::setup(repo, Build::programs(profile));
    let for_libraries = |profile| setup::setup(repo, Build::unmeasured(profile));
    let for_package = |contents: &dist::Contents| {
        if contents.builds_programs() {
            for_programs(Profile::Release)
        } else {
            Ok(Machine::unchanged(repo))
        }
    };

    match command {
        Command::Run { release, flags } => {
            let profile = Profile::of(release);
            run::run(&for_programs(profile)?, profile, &flags)
        }
        Command::Playground { release, flags } => {
            let profile = Profile::of(release);
            run::playground(&for_programs(profile)?, profile, &flags)
        }
        Command::Example { name, arguments } => {
            run::example(&for_libraries(Profile::Dev)?, &name, &arguments)
        }
        Command::Test(selection) => test::test(repo, &selection),
        Command::Setup => for_libraries(Profile::Release).map(drop),
        Command::Lint => lint::lint(&for_libraries(Profile::Dev)?, lint::Deny::IfInstalled),
        Command::Book => book::book(&Machine::unchanged(repo)),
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
            codegen::codegen(&for_libraries(Profile::Dev)?, mode)
        }
        Command::Bless(selection) => test::bless(repo, &selection),
        Command::Bench(plan) => bench::bench(&for_programs(Profile::Release)?, &plan),
        Command::Fuzz(fuzzing) => fuzz::fuzz(&for_libraries(Profile::Dev)?, &fuzzing),
        Command::Sim(seeds) => sim::sim(&for_programs(Profile::of(seeds.release))?, &seeds),
        Command::Chaos(campaign) => {
            chaos::chaos(&for_programs(Profile::of(campaign.release))?, &campaign)
        }
        Command::Soak { flags } => soak::soak(&for_programs(Profile::Release)?, &flags),
        Command::Optimize => optimize::optimize(&for_programs(Profile::Release)?),
        Command::Dist(plan) => dist::dist(&for_package(&plan.contents)?, &plan),
        Command::Image(plan) => dist::image(&for_package(&plan.contents)?, &plan),
        Command::Ci(checks) => ci::ci(repo, &checks),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_of_the_playground_need_no_separator() {
        for line in [
            "xtask playground --release --first-port 31000",
            "xtask playground --release -- --first-port 31000",
        ] {
            let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
            let Command::Playground { release, flags } = arguments.command else {
                panic!("`{line}` is another command");
            };

            assert!(release);
            assert_eq!(flags, ["--first-port", "31000"]);
        }
    }
}
