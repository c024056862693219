//! `cargo xtask test` and `cargo xtask bless`: builds everything once, then runs the selected test
//! programs directly, so that a selection never causes another build.

mod disk_space;
mod passes;
mod plan;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cargo_metadata::{Message, TargetKind};
use clap::Args;

use crate::setup::Machine;
use crate::timings::{Timings, timed};
use crate::{compile, dist, process};
use passes::Passes;
use plan::{Job, Kind, Program};

/// The number of test programs whose time is printed.
const SLOWEST: usize = 10;

/// The tests to run; all of them by default.
#[derive(Args, Default)]
pub(crate) struct Selection {
    /// Run only tests whose name contains this text.
    filter: Option<String>,
    /// Run only the tests of this crate. Can be repeated.
    #[arg(short, long = "package", value_name = "CRATE")]
    packages: Vec<String>,
    /// Skip the tests that start real servers, the mutants, the doctests and the test programs that
    /// have not changed since they passed, and simulate 20 seeds.
    #[arg(long)]
    quick: bool,
    /// Run 500 seeds, all mutants, 100 kills and 256 scheduled clusters, not a sample of each.
    #[arg(long, conflicts_with = "quick")]
    full: bool,
}

/// Builds and runs the tests.
pub(crate) fn test(machine: &Machine, selection: &Selection) -> anyhow::Result<()> {
    run(machine, selection, &[])
}

/// Builds and runs the tests with `BLESS=1`.
pub(crate) fn bless(machine: &Machine, selection: &Selection) -> anyhow::Result<()> {
    println!("bless: review the diff before you commit it");
    run(machine, selection, &[("BLESS", "1")])
}

/// Builds every target, and returns the test programs and examples.
pub(crate) fn build(machine: &Machine) -> anyhow::Result<Vec<Program>> {
    let mut command = compile::workspace(machine, "build");
    command.args(["--lib", "--bins", "--tests", "--examples"]);
    println!("$ {}", process::show(&command));
    let messages = process::read(command.arg("--message-format=json-render-diagnostics"))?;
    let mut programs = Vec::new();
    for message in Message::parse_stream(messages.as_slice()) {
        let Message::CompilerArtifact(artifact) = message? else {
            continue;
        };
        let kind = match artifact.target.kind.as_slice() {
            [TargetKind::Example] => Kind::Example,
            [TargetKind::Test] => Kind::Integration,
            [TargetKind::Bin] if artifact.profile.test => Kind::Binary,
            _ if artifact.profile.test => Kind::Unit,
            _ => continue,
        };
        // tidy ensures that a crate's directory is named like its package.
        let directory = artifact.manifest_path.parent().context("no directory")?;
        programs.extend(artifact.executable.map(|executable| Program {
            package: directory.file_name().unwrap_or_default().to_owned(),
            target: artifact.target.name,
            kind,
            directory: directory.into(),
            executable: executable.into(),
        }));
    }
    programs.sort_by(|a, b| (&a.package, &a.target).cmp(&(&b.package, &b.target)));
    Ok(programs)
}

fn run(machine: &Machine, selection: &Selection, vars: &[(&str, &str)]) -> anyhow::Result<()> {
    let programs = build(machine)?;
    let mut jobs = plan::jobs(&programs, selection)?;
    if selection.filter.is_none() && jobs.iter().any(Job::makes_packages) {
        // Otherwise the test of the packages would compile the tool while other tests run.
        dist::tools(machine)?;
    }
    if jobs.iter().any(Job::starts_clusters) {
        disk_space::ensure_enough(&machine.target_directory())?;
    }
    let logs = machine.target_directory().join("test-logs");
    fs::create_dir_all(&logs)?;

    let passes = Passes::open(machine.repo(), &logs)?;
    let prepare = |job: &Job<'_>| {
        let mut command = job.command(machine);
        command.envs(vars.iter().copied());
        let executable = job.only_executable(&programs);
        let record = executable.map(|it| passes.record(&job.name(), it, &command));
        (command, record)
    };
    let selected = jobs.len();
    if selection.quick && selection.filter.is_none() {
        jobs.retain(|job| !prepare(job).1.is_some_and(|record| record.has_passed()));
    }
    let unchanged = selected - jobs.len();

    let execute = |job: &Job<'_>| {
        let (command, record) = prepare(job);
        let passed = run_logged(&job.name(), command, &logs)?;
        record.map(|it| it.set(passed.is_some())).transpose()?;
        anyhow::Ok(passed)
    };
    let execute = |job: &Job<'_>| (job.name(), timed(|| execute(job)));
    let (exclusive, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(Job::is_exclusive);
    let mut results = vec![exclusive.iter().map(execute).collect()];
    let lanes = plan::lanes(jobs);
    results.extend(process::in_parallel(&lanes, lanes.len(), |lane| {
        process::in_parallel(&lane.jobs, lane.width, execute)
    }));

    let mut timings = Timings::default();
    let (mut passed, mut failed) = (0, Vec::new());
    for (name, (result, time)) in results.into_iter().flatten() {
        timings.add(&name, time);
        match result? {
            Some(tests) => passed += tests,
            None => failed.push(name),
        }
    }
    println!(
        "{}",
        timings.slowest(SLOWEST).table("slowest test programs")
    );
    ensure!(
        failed.is_empty(),
        "tests failed in {}; their output is above and in {}",
        failed.join(", "),
        logs.display()
    );
    ensure!(
        passed + unchanged as u64 > 0,
        "no test matches the selection"
    );
    if unchanged > 0 {
        println!("skipped {unchanged} test programs that have not changed since they passed");
    }
    println!("{passed} passed, 0 failed");
    Ok(())
}

/// Runs one program with its output in a file, and prints that output in one piece when it has
/// ended. Returns the number of tests that passed, or `None` if the program failed.
fn run_logged(name: &str, mut command: Command, logs: &Path) -> anyhow::Result<Option<u64>> {
    let path = logs.join(name.replace(' ', "-")).with_extension("log");
    let log = File::create(&path)?;
    println!("running {name}");
    command.stdin(Stdio::null());
    let status = command.stdout(log.try_clone()?).stderr(log).status();
    let status = status.with_context(|| format!("failed to start {name}"))?;
    let output = fs::read(&path)?;
    let output = String::from_utf8_lossy(&output);
    if !status.success() {
        println!("---- {name} FAILED: {status}\n{output}");
        return Ok(None);
    }
    // Individual passes are in the log file. Anything else, such as SKIPPED, has to be seen.
    let notable = |line: &&str| {
        !(line.is_empty()
            || line.starts_with("running ")
            || line.ends_with(" ... ok")
            || line.starts_with("test result: ok. 0 passed"))
    };
    let lines = output.lines().filter(notable);
    let lines: String = lines.map(|line| format!("\n{line}")).collect();
    println!("---- {name}{lines}");
    Ok(Some(passed(&output)))
}

/// Returns the number of passed tests in the output of libtest.
fn passed(output: &str) -> u64 {
    let counts = output.lines().filter_map(|line| {
        let count = line.strip_prefix("test result: ok. ")?.split(' ').next()?;
        count.parse::<u64>().ok()
    });
    counts.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_tests_are_summed_over_all_result_lines() {
        let output = "test a ... ok\ntest result: ok. 12 passed; 0 failed\n\
                      test result: ok. 1 passed; 0 failed\n";
        assert_eq!(passed(output), 13);
        assert_eq!(passed("an example's output"), 0);
    }

    #[test]
    fn failing_program_is_reported_and_its_output_kept() {
        let logs = std::env::temp_dir().join(format!("xtask-logs-{}", std::process::id()));
        fs::create_dir_all(&logs).unwrap();
        let mut failing = Command::new("sh");
        failing.args(["-c", "echo expected >&2; exit 1"]);
        assert_eq!(run_logged("a b", failing, &logs).unwrap(), None);
        assert_eq!(fs::read(logs.join("a-b.log")).unwrap(), b"expected\n");
        fs::remove_dir_all(logs).unwrap();
    }
}
