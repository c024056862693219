//! Runs the jobs of a plan, and prints a line for each and the output of those that fail.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::outcome::Outcome;
use super::plan::Job;
use super::schedule::{self, CORE};
use super::watchdog::{self, End};
use crate::setup::{Machine, resources};
use crate::timings::{Timings, timed};

/// The number of jobs whose time is repeated at the end.
const SLOWEST: usize = 10;

/// With more cores, the clusters would exhaust the harness's blocks of ports.
const CORES_MAX: usize = 8;

/// File systems allow 255 bytes.
const LOG_NAME_CHARS: usize = 200;

pub(super) struct Runner<'a> {
    pub(super) machine: &'a Machine,
    /// Added to the environment of each job.
    pub(super) variables: Vec<(&'static str, OsString)>,
    /// A test that takes longer counts as hung.
    pub(super) limit: Duration,
}

impl Runner<'_> {
    pub(super) fn run_all(&self, jobs: &[Job<'_>]) -> anyhow::Result<Outcome> {
        fs::create_dir_all(self.logs())?;
        println!(
            "test: the output of each job is in {}",
            self.logs().display()
        );

        let finished = AtomicUsize::new(0);
        let run_and_print = |job: &Job<'_>| {
            let (outcome, time) = timed(|| self.run(job));

            let number = finished.fetch_add(1, Ordering::Relaxed) + 1;
            let verdict = outcome.as_ref().map_or("FAILED", Outcome::verdict);
            println!(
                "[{number:>3}/{}] {verdict:<7} {:>5.1} s  {}",
                jobs.len(),
                time.as_secs_f64(),
                job.name()
            );
            (outcome, time)
        };

        let capacity = CORE * resources::jobs().min(CORES_MAX);
        let results = schedule::run_by_weight(jobs, capacity, |job| job.weight, run_and_print);

        let mut timings = Timings::default();
        let mut total = Outcome::default();
        for (job, (outcome, time)) in jobs.iter().zip(results) {
            timings.add(&job.name(), time);
            total.add(outcome?);
        }

        println!("{}", timings.slowest(SLOWEST).table("slowest jobs"));
        Ok(total)
    }

    fn logs(&self) -> PathBuf {
        self.machine.target_directory().join("test-logs")
    }

    fn run(&self, job: &Job<'_>) -> anyhow::Result<Outcome> {
        let mut command = job.command(self.machine);
        command.envs(self.variables.iter().cloned());

        let log_name = job
            .name()
            .replace(": ", "-")
            .replace("::", "-")
            .replace(' ', "-");
        let log = self.logs().join(format!("{log_name:.LOG_NAME_CHARS$}.log"));
        let end = watchdog::run(command, &log, self.limit)?;

        let program = job.program_name();
        let output = watchdog::read(&log);
        let outcome = match end {
            End::Hung(test) => {
                let test = test.as_deref().unwrap_or("its start");
                Outcome::failure(&format!("{program}: {test} hung for {:?}", self.limit))
            }
            End::Exited(status) if job.has_libtest() && has_crashed(status, &output) => {
                let test = watchdog::last_started(&output).unwrap_or_default();
                Outcome::failure(&format!("{program}: {test} ended the process ({status})"))
            }
            End::Exited(status) => Outcome::parse(&program, &output, status.success()),
        };

        if outcome.has_failed() {
            println!("---- {} FAILED\n{output}", job.name());
        }
        Ok(outcome)
    }
}

/// Returns whether something other than libtest has ended a test program. A call of `exit` hides
/// the remaining tests, and a thread that outlives its test can crash after the result line.
fn has_crashed(status: ExitStatus, output: &str) -> bool {
    status.signal().is_some() || !Outcome::is_complete(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGSEGV: i32 = 11;

    #[test]
    fn early_exit_and_late_signal_are_crashes() {
        let success = ExitStatus::default();
        let complete = "test watch ... ok\ntest result: ok. 1 passed; 0 failed";

        assert!(!has_crashed(success, complete));
        assert!(has_crashed(success, "test watch ..."));
        assert!(has_crashed(ExitStatus::from_raw(SIGSEGV), complete));
    }
}
