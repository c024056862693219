//! Decides which test programs run, with which arguments, and which of them at the same time.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use super::Selection;
use crate::setup::Machine;
use crate::{compile, process};

/// A fail point acts on every thread of a process, so the tests in modules of this name run one at
/// a time, in a process of their own.
const FAIL_POINT_TESTS: &str = "failpoints::";

/// Tests in modules of this name compare rates in real time, so nothing else runs beside them.
const EXCLUSIVE_TESTS: &str = "exclusive::";

/// Examples that check their own results.
const EXAMPLES: [&str; 3] = ["engine_alone", "embedded_transactions", "two_nodes"];

/// The crate of the end-to-end tests.
const END_TO_END: &str = "integration_tests";

/// Crates whose tests start real servers, and mostly wait for them.
const WITH_SERVERS: [&str; 3] = [END_TO_END, "chaos", "bench"];

/// Crates with many tests that mostly wait, which get one thread more than there are cores.
const MOSTLY_WAITING: [&str; 3] = [END_TO_END, "pd", "server"];

const SIMULATION: &str = "simulation";

/// Crates whose tests need much CPU time, and have no deadline in real time.
const VIRTUAL_TIME: [&str; 5] = [SIMULATION, "placement", "raftstore", "mvcc", "engine_mem"];

/// The mutants that run without `--full`: one or two per subsystem, which few seeds detect.
const SAMPLE_MUTANTS: &str = "pd_tso_bound_not_loaded,raftstore_reply_before_commit,\
    raftstore_conf_change_unsynced,raftstore_store_failure_ignored,raftstore_log_unsynced,\
    storage_read_skips_max_ts";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The unit tests of a library.
    Unit,
    /// The unit tests of a binary.
    Binary,
    Integration,
    Example,
}

/// An executable that cargo has built.
#[derive(Debug)]
pub(crate) struct Program {
    pub(super) package: String,
    pub(super) target: String,
    pub(super) kind: Kind,
    /// The directory of its crate.
    pub(super) directory: PathBuf,
    pub(super) executable: PathBuf,
}

/// One process to run.
pub(super) struct Job<'a> {
    what: What<'a>,
    selection: &'a Selection,
}

#[derive(Clone, Copy)]
enum What<'a> {
    /// An example, or the tests of a program that use no fail point.
    Program(&'a Program),
    FailPoints(&'a Program),
    Exclusive(&'a Program),
    Doctests,
}

/// Returns the jobs for `selection`.
pub(super) fn jobs<'a>(
    programs: &'a [Program],
    selection: &'a Selection,
) -> anyhow::Result<Vec<Job<'a>>> {
    for package in &selection.packages {
        let exists = programs.iter().any(|program| program.package == *package);
        ensure!(exists, "the workspace has no crate `{package}`");
    }
    let is_selected = |program: &&Program| match selection.packages.is_empty() {
        true => !(selection.quick && WITH_SERVERS.contains(&program.package.as_str())),
        false => selection.packages.contains(&program.package),
    };
    let mut jobs = Vec::new();
    for program in programs.iter().filter(is_selected) {
        let is_checked = EXAMPLES.contains(&program.target.as_str()) && selection.filter.is_none();
        if program.kind != Kind::Example || is_checked {
            jobs.push(What::Program(program));
        }
        let are_mutants = program.package == SIMULATION;
        let is_wanted = selection.filter.is_none() && !(selection.quick && are_mutants);
        if program.kind == Kind::Integration && is_wanted {
            jobs.push(What::FailPoints(program));
            jobs.push(What::Exclusive(program));
        }
    }
    // Cargo runs doctests itself, and only those of the whole workspace share its build.
    if selection.packages.is_empty() && !selection.quick {
        jobs.push(What::Doctests);
    }
    let jobs = jobs.into_iter().map(|what| Job { what, selection });
    Ok(jobs.collect())
}

/// Jobs that start in order, and how many of them run at the same time.
pub(super) struct Lane<'a> {
    pub(super) jobs: Vec<Job<'a>>,
    pub(super) width: usize,
}

/// Splits `jobs` into lanes that run at the same time.
///
/// Tests with real servers spend more than half of their time waiting, so they share the cores with
/// the other tests that have deadlines in real time. More lanes would make them miss those
/// deadlines. The last lane has the lowest priority, and uses the CPU time that is still idle.
pub(super) fn lanes(jobs: Vec<Job<'_>>) -> Vec<Lane<'_>> {
    let mut lanes = [(); 3].map(|()| Lane {
        jobs: Vec::new(),
        width: 1,
    });
    for job in jobs {
        let lane = match job.package() {
            Some(END_TO_END) => 0,
            Some(package) if VIRTUAL_TIME.contains(&package) => 2,
            _ => 1,
        };
        lanes[lane].jobs.push(job);
    }
    lanes[1].width += usize::from(lanes[0].jobs.is_empty());
    lanes.into()
}

impl Selection {
    /// Returns the variables that reduce the campaigns among the tests of `package` to a sample.
    fn samples(&self, package: &str) -> &'static [(&'static str, &'static str)] {
        match package {
            _ if self.full => &[],
            SIMULATION if self.quick => &[("SEEDS", "20")],
            SIMULATION => &[("SEEDS", "100"), ("BUG", SAMPLE_MUTANTS)],
            "placement" => &[("PROPTEST_CASES", "64")],
            END_TO_END => &[("CRASH_KILLS_STANDALONE", "30")],
            _ => &[],
        }
    }
}

impl Job<'_> {
    pub(super) fn starts_clusters(&self) -> bool {
        self.package().is_some_and(|it| WITH_SERVERS.contains(&it))
    }

    fn package(&self) -> Option<&str> {
        match self.what {
            What::Program(it) | What::FailPoints(it) | What::Exclusive(it) => Some(&it.package),
            What::Doctests => None,
        }
    }

    /// Whether no other job may run at the same time.
    pub(super) fn is_exclusive(&self) -> bool {
        matches!(self.what, What::Exclusive(_))
    }

    /// Whether this job runs `cargo xtask dist`.
    pub(super) fn makes_packages(&self) -> bool {
        self.package() == Some(END_TO_END)
    }

    /// Returns the executable of this job, unless the job also runs other programs of the
    /// workspace.
    pub(super) fn only_executable(&self, programs: &[Program]) -> Option<&Path> {
        let (What::Program(program) | What::FailPoints(program) | What::Exclusive(program)) =
            self.what
        else {
            return None;
        };
        let is_binary = |it: &Program| it.package == program.package && it.kind == Kind::Binary;
        let runs_others = WITH_SERVERS.contains(&program.package.as_str())
            || (program.kind == Kind::Integration && programs.iter().any(is_binary));
        (!runs_others).then_some(&program.executable)
    }

    pub(super) fn name(&self) -> String {
        match self.what {
            What::Program(it) if it.kind == Kind::Unit => format!("{} unit", it.package),
            What::Program(it) if it.kind == Kind::Binary => format!("{} main", it.package),
            What::Program(it) => format!("{} {}", it.package, it.target),
            What::FailPoints(it) => format!("{} failpoints", it.package),
            What::Exclusive(it) => format!("{} exclusive", it.package),
            What::Doctests => "doctests".to_owned(),
        }
    }

    /// Returns the arguments for libtest.
    fn arguments(&self) -> Vec<&str> {
        match (self.what, self.selection.filter.as_deref()) {
            (What::Program(it), _) if it.kind == Kind::Example => Vec::new(),
            (What::Doctests, filter) => filter.into_iter().collect(),
            // libtest cannot intersect two filters, and this one may match fail point tests.
            (_, Some(filter)) => vec![filter, "--test-threads", "1"],
            (What::Program(_), None) => vec!["--skip", FAIL_POINT_TESTS, "--skip", EXCLUSIVE_TESTS],
            (What::Exclusive(_), None) => vec![EXCLUSIVE_TESTS, "--test-threads", "1"],
            (What::FailPoints(_), None) => vec![FAIL_POINT_TESTS, "--test-threads", "1"],
        }
    }

    pub(super) fn command(&self, machine: &Machine) -> Command {
        let (What::Program(program) | What::FailPoints(program) | What::Exclusive(program)) =
            self.what
        else {
            let mut command = compile::workspace(machine, "test");
            command.args(["--quiet", "--doc", "--no-fail-fast", "--"]);
            command.args(self.arguments());
            return command;
        };
        let mut command = machine.command("nice");
        let can_wait = VIRTUAL_TIME.contains(&program.package.as_str());
        let niceness = if can_wait { "19" } else { "0" };
        command.args(["-n", niceness]).arg(&program.executable);
        command
            .args(self.arguments())
            .current_dir(&program.directory);
        // The servers are up to date, so the tests that start them need not call cargo.
        command.env(
            "TIKV_TEST_BINARIES",
            machine.target_directory().join("debug"),
        );
        let waits = MOSTLY_WAITING.contains(&program.package.as_str());
        if waits && std::env::var_os("RUST_TEST_THREADS").is_none() {
            command.env("RUST_TEST_THREADS", (process::cores() + 1).to_string());
        }
        for (name, value) in self.selection.samples(&program.package) {
            // The user's own value wins.
            if std::env::var_os(name).is_none() {
                command.env(name, value);
            }
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn programs() -> Vec<Program> {
        let programs = [
            ("storage", "storage", Kind::Unit),
            ("storage", "it", Kind::Integration),
            ("storage", "embedded_transactions", Kind::Example),
            ("server", "config_sample", Kind::Example),
            ("chaos", "chaos", Kind::Unit),
            ("integration_tests", "integration_tests", Kind::Unit),
            ("simulation", "it", Kind::Integration),
        ];
        let program = |(package, target, kind): (&str, &str, Kind)| Program {
            package: package.to_owned(),
            target: target.to_owned(),
            kind,
            directory: PathBuf::new(),
            executable: PathBuf::new(),
        };
        programs.map(program).into()
    }

    /// Returns each job with its arguments.
    fn planned(selection: &Selection) -> Vec<String> {
        let programs = programs();
        let lanes = lanes(jobs(&programs, selection).unwrap());
        let line = |job: &Job<'_>| format!("{}: {}", job.name(), job.arguments().join(" "));
        let mut lines: Vec<_> = lanes.iter().flat_map(|it| &it.jobs).map(line).collect();
        lines.sort();
        lines
    }

    #[test]
    fn everything_runs_by_default_and_fail_points_run_alone() {
        assert_eq!(
            planned(&Selection::default()),
            [
                "chaos unit: --skip failpoints:: --skip exclusive::",
                "doctests: ",
                "integration_tests unit: --skip failpoints:: --skip exclusive::",
                "simulation exclusive: exclusive:: --test-threads 1",
                "simulation failpoints: failpoints:: --test-threads 1",
                "simulation it: --skip failpoints:: --skip exclusive::",
                "storage embedded_transactions: ",
                "storage exclusive: exclusive:: --test-threads 1",
                "storage failpoints: failpoints:: --test-threads 1",
                "storage it: --skip failpoints:: --skip exclusive::",
                "storage unit: --skip failpoints:: --skip exclusive::",
            ]
        );
    }

    #[test]
    fn quick_skips_only_servers_mutants_and_doctests() {
        let quick = planned(&Selection {
            quick: true,
            ..Selection::default()
        });
        let mut skipped = planned(&Selection::default());
        skipped.retain(|job| !quick.contains(job));
        let names = skipped.iter().filter_map(|job| job.split(':').next());
        assert_eq!(
            names.collect::<Vec<_>>(),
            [
                "chaos unit",
                "doctests",
                "integration_tests unit",
                "simulation exclusive",
                "simulation failpoints"
            ]
        );
    }

    #[test]
    fn lanes_of_skipped_server_tests_go_to_the_other_tests() {
        let widths = |selection: &Selection| -> Vec<usize> {
            let programs = programs();
            let lanes = lanes(jobs(&programs, selection).unwrap());
            let used = lanes.iter().filter(|lane| !lane.jobs.is_empty());
            used.map(|lane| lane.width).collect()
        };
        let mut selection = Selection::default();
        assert_eq!(widths(&selection), [1, 1, 1]);
        selection.quick = true;
        assert_eq!(widths(&selection), [2, 1]);
    }

    #[test]
    fn samples_apply_only_to_their_crate_and_not_with_full() {
        let mut selection = Selection::default();
        assert!(selection.samples(SIMULATION).contains(&("SEEDS", "100")));
        // Its random histories read the same variable.
        assert!(selection.samples("raftstore").is_empty());
        selection.full = true;
        assert!(selection.samples(SIMULATION).is_empty());
    }

    #[test]
    fn package_and_filter_narrow_the_selection() {
        let mut selection = Selection {
            filter: Some("latch".to_owned()),
            packages: vec!["storage".to_owned()],
            ..Selection::default()
        };
        assert_eq!(
            planned(&selection),
            [
                "storage it: latch --test-threads 1",
                "storage unit: latch --test-threads 1",
            ]
        );
        selection.packages.push("storag".to_owned());
        assert!(jobs(&programs(), &selection).is_err());
    }
}
