//! Decides which test programs run, with which arguments, and which of them at the same time.

use std::path::Path;
use std::process::Command;

use super::build::{Kind, Program};
use super::selection::{END_TO_END, Part, Scope, Selection, WITH_SERVERS};
use crate::setup::Machine;
use crate::workspace::Workspace;
use crate::{compile, process};

/// A fail point acts on every thread of a process, so the tests in modules of this name run one at
/// a time, in a process of their own.
const FAIL_POINT_TESTS: &str = "failpoints::";

/// Examples that check their own results.
const EXAMPLES: [&str; 3] = ["engine_alone", "embedded_transactions", "two_nodes"];

/// Crates with many tests that mostly wait, and their threads for each core.
const MOSTLY_WAITING: [(&str, usize); 4] = [(END_TO_END, 3), (CHAOS, 1), ("pd", 2), ("server", 2)];

const SIMULATION: &str = "simulation";
const CHAOS: &str = "chaos";

/// Crates whose tests need much CPU time, and have no deadline in real time.
const VIRTUAL_TIME: [&str; 6] = [
    SIMULATION,
    "client_tests",
    "placement",
    "raftstore",
    "mvcc",
    "engine_mem",
];

/// The mutants that run without `--full`: one or two per subsystem, which few seeds detect.
const SAMPLE_MUTANTS: &str = "pd_tso_bound_not_loaded,raftstore_reply_before_commit,\
    raftstore_conf_change_unsynced,raftstore_store_failure_ignored,raftstore_log_unsynced,\
    storage_read_skips_max_ts";

/// One process to run.
pub(super) struct Job<'a> {
    what: What<'a>,
    selection: &'a Selection,
    /// The part of the program's tests that runs, if not all of them do.
    part: Option<Part>,
}

enum What<'a> {
    /// An example, or the tests of a program that use no fail point.
    Program(&'a Program),
    FailPoints(&'a Program),
    /// The doctests of these crates, which cargo runs itself.
    Doctests(Vec<&'a str>),
}

/// Returns the jobs that run `programs`, which are those of `scope`.
pub(super) fn jobs<'a>(
    workspace: &Workspace,
    programs: &'a [Program],
    selection: &'a Selection,
    scope: &Scope<'a>,
) -> Vec<Job<'a>> {
    let mut jobs = Vec::new();
    let mut add = |what, part| {
        jobs.push(Job {
            what,
            selection,
            part,
        });
    };

    for program in programs {
        let part = scope
            .end_to_end_part
            .filter(|_| program.package == END_TO_END);

        let is_checked = EXAMPLES.contains(&program.target.as_str()) && selection.filter.is_none();
        if program.kind != Kind::Example || is_checked {
            add(What::Program(program), part);
        }

        // With a filter, the job above runs the fail point tests too.
        let are_mutants = program.package == SIMULATION;
        let is_wanted = selection.filter.is_none() && !(selection.quick && are_mutants);
        if program.kind == Kind::Integration && is_wanted {
            add(What::FailPoints(program), part);
        }
    }

    let has_doctests = |name: &&str| {
        workspace
            .get(name)
            .is_some_and(|member| member.has_doctests)
    };
    let documented: Vec<&str> = scope.crates.iter().copied().filter(has_doctests).collect();
    if !documented.is_empty() && !selection.quick {
        add(What::Doctests(documented), None);
    }
    jobs
}

/// Jobs that start in order, and how many of them run at the same time.
pub(super) struct Lane<'a> {
    pub(super) jobs: Vec<Job<'a>>,
    pub(super) width: usize,
}

/// Splits `jobs` into lanes that run at the same time.
///
/// The end-to-end and chaos tests spend most of their time waiting, so they share the cores with
/// the other tests that have deadlines in real time. Wider lanes would make them miss those
/// deadlines. The tests in virtual time have the lowest priority, and use the CPU time that is
/// still idle.
pub(super) fn lanes(jobs: Vec<Job<'_>>, cores: usize) -> Vec<Lane<'_>> {
    let mut end_to_end = Vec::new();
    let mut chaos = Vec::new();
    let mut real_time = Vec::new();
    let mut virtual_time = Vec::new();
    for job in jobs {
        match job.package() {
            Some(END_TO_END) => end_to_end.push(job),
            Some(CHAOS) => chaos.push(job),
            Some(package) if VIRTUAL_TIME.contains(&package) => virtual_time.push(job),
            _ => real_time.push(job),
        }
    }

    let half_of_the_cores = cores.div_ceil(2);
    let real_time_width = match end_to_end.is_empty() {
        true => cores,
        false => half_of_the_cores,
    };

    let lanes = [
        (end_to_end, 1),
        (chaos, 1),
        (real_time, real_time_width),
        (virtual_time, half_of_the_cores),
    ];
    lanes.map(|(jobs, width)| Lane { jobs, width }).into()
}

/// Returns the variables that reduce the campaigns among the tests of `package` to a sample.
fn samples(selection: &Selection, package: &str) -> &'static [(&'static str, &'static str)] {
    match package {
        _ if selection.full => &[],
        SIMULATION if selection.quick => &[("SEEDS", "20")],
        SIMULATION => &[("SEEDS", "100"), ("BUG", SAMPLE_MUTANTS)],
        "placement" => &[("PROPTEST_CASES", "64")],
        END_TO_END => &[("CRASH_KILLS_STANDALONE", "30")],
        _ => &[],
    }
}

impl Job<'_> {
    fn program(&self) -> Option<&Program> {
        match self.what {
            What::Program(program) | What::FailPoints(program) => Some(program),
            What::Doctests(_) => None,
        }
    }

    fn package(&self) -> Option<&str> {
        self.program().map(|program| program.package.as_str())
    }

    /// Returns the executable of this job, unless the job also runs other programs of the
    /// workspace.
    pub(super) fn only_executable(&self, programs: &[Program]) -> Option<&Path> {
        let program = self.program()?;
        let is_own_binary =
            |other: &Program| other.package == program.package && other.kind == Kind::Binary;

        let runs_others = WITH_SERVERS.contains(&program.package.as_str())
            || (program.kind == Kind::Integration && programs.iter().any(is_own_binary));
        (!runs_others).then_some(&program.executable)
    }

    pub(super) fn name(&self) -> String {
        match self.what {
            What::Program(program) => match program.kind {
                Kind::Unit => format!("{} unit", program.package),
                Kind::Binary => format!("{} main", program.package),
                _ => format!("{} {}", program.package, program.target),
            },
            What::FailPoints(program) => format!("{} failpoints", program.package),
            What::Doctests(_) => "doctests".to_owned(),
        }
    }

    /// Returns the arguments that make libtest select this job's tests.
    fn filters(&self) -> Vec<&str> {
        match (&self.what, self.selection.filter.as_deref()) {
            (What::Program(program), _) if program.kind == Kind::Example => Vec::new(),
            (_, Some(filter)) => vec![filter],
            (What::Program(_), None) => vec!["--skip", FAIL_POINT_TESTS],
            (What::FailPoints(_), None) => vec![FAIL_POINT_TESTS],
            (What::Doctests(_), None) => Vec::new(),
        }
    }

    /// Returns the number of tests that run at the same time, if it is not libtest's default.
    fn threads(&self, cores: usize) -> Option<usize> {
        // libtest cannot intersect two filters, and the user's may match fail point tests.
        if matches!(self.what, What::FailPoints(_)) || self.selection.filter.is_some() {
            return Some(1);
        }

        let mut waiting = MOSTLY_WAITING.into_iter();
        let (_, per_core) = waiting.find(|(package, _)| Some(*package) == self.package())?;
        let is_users_choice = std::env::var_os("RUST_TEST_THREADS").is_some();
        (!is_users_choice).then_some(per_core * cores)
    }

    pub(super) fn command(&self, machine: &Machine) -> anyhow::Result<Command> {
        let program = match &self.what {
            What::Program(program) | What::FailPoints(program) => program,
            What::Doctests(crates) => {
                let mut command = compile::packages(machine, "test", crates);
                command.args(["--quiet", "--doc", "--no-fail-fast", "--"]);
                command.args(self.filters());
                return Ok(command);
            }
        };

        let can_wait = VIRTUAL_TIME.contains(&program.package.as_str());
        let mut command = machine.command("nice");
        command.args(["-n", if can_wait { "19" } else { "0" }]);
        command.arg(&program.executable);
        command.current_dir(&program.directory);

        match self.part {
            Some(part) => command.args(self.filters_for(part, program)?),
            None => command.args(self.filters()),
        };
        if let Some(threads) = self.threads(process::cores()) {
            command.env("RUST_TEST_THREADS", threads.to_string());
        }

        // The servers are up to date, so the tests that start them need not call cargo.
        let binaries = machine.target_directory().join("debug");
        command.env("TIKV_TEST_BINARIES", binaries);

        for (name, value) in samples(self.selection, &program.package) {
            // The user's own value wins.
            if std::env::var_os(name).is_none() {
                command.env(name, value);
            }
        }
        Ok(command)
    }

    /// Returns the arguments that select one part of this job's tests, by their names.
    fn filters_for(&self, part: Part, program: &Program) -> anyhow::Result<Vec<String>> {
        let mut list = Command::new(&program.executable);
        let list = process::read(list.arg("--list").args(self.filters()))?;

        Ok(exact_filters(&String::from_utf8_lossy(&list), part))
    }
}

/// Returns the arguments that select `part` of the tests that libtest has listed.
fn exact_filters(list: &str, part: Part) -> Vec<String> {
    let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
    let own_names = names
        .enumerate()
        .filter(|(position, _)| part.has(*position));

    // Without any name libtest would run all tests. No test has the empty name.
    let mut arguments = vec!["--exact".to_owned(), String::new()];
    arguments.extend(own_names.map(|(_, name)| name.to_owned()));
    arguments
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
            (END_TO_END, END_TO_END, Kind::Unit),
            (SIMULATION, "it", Kind::Integration),
        ];

        let program = |(package, target, kind): (&str, &str, Kind)| Program {
            package: package.to_owned(),
            target: target.to_owned(),
            kind,
            directory: Default::default(),
            executable: Default::default(),
        };
        programs.map(program).into()
    }

    fn jobs<'a>(programs: &'a [Program], selection: &'a Selection) -> Vec<Job<'a>> {
        super::jobs(&Workspace::of(&[]), programs, selection, &Scope::default())
    }

    /// Returns each job with its filters, and its threads if it has only one.
    fn planned(selection: &Selection) -> Vec<String> {
        let describe = |job: &Job<'_>| {
            let alone = if job.threads(2) == Some(1) {
                " alone"
            } else {
                ""
            };
            format!("{}{alone}: {}", job.name(), job.filters().join(" "))
        };

        jobs(&programs(), selection).iter().map(describe).collect()
    }

    #[test]
    fn everything_runs_by_default_and_fail_points_run_alone() {
        assert_eq!(
            planned(&Selection::default()),
            [
                "storage unit: --skip failpoints::",
                "storage it: --skip failpoints::",
                "storage failpoints alone: failpoints::",
                "storage embedded_transactions: ",
                "integration_tests unit: --skip failpoints::",
                "simulation it: --skip failpoints::",
                "simulation failpoints alone: failpoints::",
            ]
        );
    }

    #[test]
    fn quick_leaves_out_the_mutants() {
        let quick = planned(&Selection {
            quick: true,
            ..Selection::default()
        });

        let mut left_out = planned(&Selection::default());
        left_out.retain(|job| !quick.contains(job));
        assert_eq!(left_out, ["simulation failpoints alone: failpoints::"]);
    }

    #[test]
    fn filter_runs_each_program_once_and_its_tests_alone() {
        let selection = Selection {
            filter: Some("latch".to_owned()),
            ..Selection::default()
        };

        assert_eq!(
            planned(&selection),
            [
                "storage unit alone: latch",
                "storage it alone: latch",
                "integration_tests unit alone: latch",
                "simulation it alone: latch",
            ]
        );
    }

    #[test]
    fn lanes_widen_with_the_cores_and_without_the_end_to_end_tests() {
        let selection = Selection::default();
        let widths = |programs: &[Program], cores| -> Vec<usize> {
            let lanes = lanes(jobs(programs, &selection), cores);
            let used = lanes.iter().filter(|lane| !lane.jobs.is_empty());
            used.map(|lane| lane.width).collect()
        };

        let mut programs = programs();
        assert_eq!(widths(&programs, 2), [1, 1, 1]);
        assert_eq!(widths(&programs, 16), [1, 8, 8]);

        programs.retain(|program| program.package != END_TO_END);
        assert_eq!(widths(&programs, 2), [2, 1]);
    }

    #[test]
    fn samples_apply_only_to_their_crate_and_not_with_full() {
        let mut selection = Selection::default();
        assert!(samples(&selection, SIMULATION).contains(&("SEEDS", "100")));
        // Its random histories read the same variable.
        assert!(samples(&selection, "raftstore").is_empty());

        selection.full = true;
        assert!(samples(&selection, SIMULATION).is_empty());
    }

    #[test]
    fn part_of_a_program_names_its_tests_and_an_empty_part_selects_none() {
        let list = "a: test\nb: test\nc: test\n\n3 tests, 0 benchmarks\n";
        let filters = |part: &str| exact_filters(list, part.parse().unwrap());

        assert_eq!(filters("1/2"), ["--exact", "", "a", "c"]);
        assert_eq!(filters("4/4"), ["--exact", ""]);
    }
}
