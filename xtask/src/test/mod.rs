//! `cargo xtask test` and `cargo xtask bless`: prepares the machine for the selected crates, builds
//! their tests, and runs the test programs directly.

mod build;
mod outcome;
mod passes;
mod plan;
mod scratch;
mod selection;

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::ci::tools::{self, TestTools};
use crate::compile::{self, Profile};
use crate::repo::Repo;
use crate::setup::{self, Machine, Needs};
use crate::timings::{Timings, timed};
use crate::workspace::Workspace;
use crate::{dist, process};
use build::Program;
pub(crate) use build::build_all;
use outcome::Outcome;
use passes::{Passes, Record};
use plan::Job;
pub(crate) use selection::Selection;
use selection::{END_TO_END, SERVERS, Scope};

/// The number of test programs whose time is printed.
const SLOWEST: usize = 10;

/// Builds and runs the tests.
pub(crate) fn test(repo: &Repo, selection: &Selection) -> anyhow::Result<()> {
    run(repo, selection, Vec::new())
}

/// Builds and runs the tests with `BLESS=1`.
pub(crate) fn bless(repo: &Repo, selection: &Selection) -> anyhow::Result<()> {
    println!("bless: review the diff before you commit it");

    run(repo, selection, vec![("BLESS", "1".into())])
}

fn run(
    repo: &Repo,
    selection: &Selection,
    mut variables: Vec<(&'static str, OsString)>,
) -> anyhow::Result<()> {
    let workspace = Workspace::read(repo)?;
    let scope = selection.scope(repo, &workspace)?;
    if scope.crates.is_empty() {
        println!(
            "the selection has no crate\n{}",
            Outcome::default().summary()
        );
        return Ok(());
    }

    let scratch = scratch::directory(&repo.target_directory())?;
    let (machine, programs) = prepare(repo, &workspace, &scope, &scratch)?;
    let tools = prepare_tools(&machine, selection, &scope);

    variables.push(("TMPDIR", scratch.into()));
    for (variable, program) in &tools.variables {
        variables.push((variable, program.into()));
    }

    let logs = machine.target_directory().join("test-logs");
    fs::create_dir_all(&logs)?;
    let runner = Runner {
        passes: Passes::open(repo, &logs)?,
        machine: &machine,
        programs: &programs,
        variables,
        logs,
    };

    let mut jobs = plan::jobs(&workspace, &programs, selection, &scope);
    let selected = jobs.len();
    if selection.quick && selection.filter.is_none() {
        jobs.retain(|job| !runner.has_passed(job));
    }
    let unchanged = selected - jobs.len();

    let outcome = runner.run_all(jobs)?;
    if unchanged > 0 {
        println!("{unchanged} test programs have not changed since they passed, and did not run");
    }
    println!("{}", outcome.summary());

    ensure!(!outcome.has_failed(), "tests failed");
    if let Some(filter) = &selection.filter {
        // Another shard may have the test.
        let may_be_empty = selection.shard.is_some();
        ensure!(
            may_be_empty || !outcome.is_empty(),
            "no test matches `{filter}`"
        );
    }

    let unexpected = outcome.unexpected_needs(&tools.unavailable);
    ensure!(
        !selection.ci || unexpected.is_empty(),
        "tests were skipped without {unexpected:?}, which this machine should have"
    );
    Ok(())
}

/// Sets the machine up as far as `scope` needs it, and builds its tests.
fn prepare(
    repo: &Repo,
    workspace: &Workspace,
    scope: &Scope<'_>,
    scratch: &Path,
) -> anyhow::Result<(Machine, Vec<Program>)> {
    let crates = Vec::from_iter(scope.crates.iter().copied());

    if !scope.starts_servers() {
        let built = crates
            .iter()
            .flat_map(|name| workspace.built_for_tests_of(name));
        let machine = setup::setup_for(repo, Needs::of(&built.collect()))?;
        let programs = build::build_crates(&machine, &crates)?;
        return Ok((machine, programs));
    }

    // The first check saves a user the wait for the build, which then takes space itself.
    scratch::ensure_space(scratch, &repo.target_directory())?;
    let machine = setup::setup(repo)?;
    let programs = build::build_crates(&machine, &crates)?;
    if !SERVERS.iter().all(|server| crates.contains(server)) {
        compile::programs(&machine, Profile::Dev, &SERVERS)?;
    }
    scratch::ensure_space(scratch, &repo.target_directory())?;

    Ok((machine, programs))
}

/// Prepares the optional programs. One that is missing only makes its tests skip.
fn prepare_tools(machine: &Machine, selection: &Selection, scope: &Scope<'_>) -> TestTools {
    let tools = match selection.ci && scope.starts_servers() {
        true => tools::install_for_tests(machine),
        false => TestTools::default(),
    };

    // Otherwise the test of the packages would compile cargo-deb while other tests run.
    let makes_packages = scope.crates.contains(END_TO_END) && selection.filter.is_none();
    if makes_packages
        && dist::has_debian_tools()
        && let Err(error) = dist::tools(machine)
    {
        println!("the test of the packages will fail: {error:#}");
    }
    tools
}

/// Runs test programs, each with its output in a file.
struct Runner<'a> {
    machine: &'a Machine,
    programs: &'a [Program],
    variables: Vec<(&'static str, OsString)>,
    logs: PathBuf,
    passes: Passes,
}

impl Runner<'_> {
    fn command(&self, job: &Job<'_>) -> anyhow::Result<(Command, Option<Record>)> {
        let mut command = job.command(self.machine)?;
        command.envs(self.variables.iter().cloned());

        let record = job
            .only_executable(self.programs)
            .map(|executable| self.passes.record(&job.name(), executable, &command));
        Ok((command, record))
    }

    /// Returns whether the job has passed before, with the same inputs.
    fn has_passed(&self, job: &Job<'_>) -> bool {
        matches!(self.command(job), Ok((_, Some(record))) if record.has_passed())
    }

    fn run_job(&self, job: &Job<'_>) -> anyhow::Result<Outcome> {
        let (command, record) = self.command(job)?;
        let outcome = run_logged(&job.name(), command, &self.logs)?;

        if let Some(record) = record {
            record.set(!outcome.has_failed() && !outcome.has_skips())?;
        }
        Ok(outcome)
    }

    fn run_all(&self, jobs: Vec<Job<'_>>) -> anyhow::Result<Outcome> {
        let run_timed = |job: &Job<'_>| (job.name(), timed(|| self.run_job(job)));
        let lanes = plan::lanes(jobs, process::cores());
        let results = process::in_parallel(&lanes, lanes.len(), |lane| {
            process::in_parallel(&lane.jobs, lane.width, run_timed)
        });

        let mut timings = Timings::default();
        let mut total = Outcome::default();
        let mut failed_jobs = Vec::new();
        for (name, (outcome, time)) in results.into_iter().flatten() {
            let outcome = outcome?;
            timings.add(&name, time);
            if outcome.has_failed() {
                failed_jobs.push(name);
            }
            total.add(outcome);
        }

        println!(
            "{}",
            timings.slowest(SLOWEST).table("slowest test programs")
        );
        if !failed_jobs.is_empty() {
            let names = failed_jobs.join(", ");
            println!(
                "== failed: {names}; the output is above and in {}",
                self.logs.display()
            );
        }
        Ok(total)
    }
}

/// Runs one program with its output in a file, and prints that output in one piece when it has
/// ended.
fn run_logged(name: &str, mut command: Command, logs: &Path) -> anyhow::Result<Outcome> {
    let path = logs.join(name.replace(' ', "-")).with_extension("log");
    let log = File::create(&path)?;

    println!("running {name}");
    let status = command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .status()
        .with_context(|| format!("failed to start {name}"))?;

    let output = fs::read(&path)?;
    let output = String::from_utf8_lossy(&output);
    match status.success() {
        true => println!("---- {name}{}", notable_lines(&output)),
        false => println!("---- {name} FAILED: {status}\n{output}"),
    }
    Ok(Outcome::parse(name, &output, status.success()))
}

/// Returns the output of a program that has passed, without what only its log file needs.
fn notable_lines(output: &str) -> String {
    let is_routine = |line: &str| {
        line.is_empty()
            || line.starts_with("running ")
            || line.starts_with("SKIPPED ")
            || line.ends_with(" ... ok")
            || line.ends_with(" has been running for over 60 seconds")
            || line.starts_with("test result: ok. 0 passed")
    };

    let lines = output.lines().filter(|line| !is_routine(line));
    lines.map(|line| format!("\n{line}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_program_is_reported_and_its_output_kept() {
        let logs = std::env::temp_dir().join(format!("xtask-logs-{}", std::process::id()));
        fs::create_dir_all(&logs).unwrap();

        let mut failing = Command::new("sh");
        failing.args(["-c", "echo expected >&2; exit 1"]);
        assert!(run_logged("a b", failing, &logs).unwrap().has_failed());
        assert_eq!(fs::read(logs.join("a-b.log")).unwrap(), b"expected\n");

        fs::remove_dir_all(logs).unwrap();
    }
}
