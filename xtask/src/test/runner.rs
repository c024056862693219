//! Runs the jobs of a plan, and prints a line for each and the output of those that fail.

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::BLESS_VARIABLE;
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
    /// The directory for the data of the tests.
    pub(super) scratch: &'a Path,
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
        let mut command = job.command(self.machine, self.scratch);

        // With an inherited `BLESS`, every golden test would pass.
        command.env_remove(BLESS_VARIABLE);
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
            End::Exited(status) => {
                let planned = job.test_count();

                match planned.and_then(|planned| irregular_end(status, &output, planned)) {
                    Some(reason) => Outcome::failure(&format!("{program}: {reason}")),
                    None => Outcome::parse(&program, &output, status.success()),
                }
            }
        };

        if outcome.has_failed() {
            println!("---- {} FAILED\n{output}", job.name());
        }
        Ok(outcome)
    }
}

/// Returns why libtest's result in `output` does not stand for all `planned` tests, if it does not.
fn irregular_end(status: ExitStatus, output: &str, planned: usize) -> Option<String> {
    // A call of `exit` leaves no result line. A thread that outlives its test can crash after it.
    match (Outcome::finished_tests(output), status.signal()) {
        (Some(finished), None) if finished == planned => None,
        (Some(finished), None) => Some(format!("{finished} of its {planned} tests have run")),
        (None, _) | (_, Some(_)) => {
            let test = watchdog::last_started(output).unwrap_or_default();
            Some(format!("{test} ended the process ({status})"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGSEGV: i32 = 11;
    const ONE_PASSED: &str = "test watch ... ok\ntest result: ok. 1 passed; 0 failed; 1 ignored";

    #[test]
    fn early_exit_and_late_signal_name_their_test() {
        let early_exit = irregular_end(ExitStatus::default(), "test watch ...", 1);
        let late_signal = irregular_end(ExitStatus::from_raw(SIGSEGV), ONE_PASSED, 1);

        assert!(
            early_exit
                .unwrap()
                .starts_with("watch ended the process (exit")
        );
        assert!(
            late_signal
                .unwrap()
                .starts_with("watch ended the process (signal")
        );
    }

    #[test]
    fn every_planned_test_must_run() {
        let end_of = |planned| irregular_end(ExitStatus::default(), ONE_PASSED, planned);

        assert_eq!(end_of(1), None);
        assert_eq!(end_of(2).unwrap(), "1 of its 2 tests have run");
    }
}
