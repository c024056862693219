//! Divides the selected tests into jobs, each of which is one process.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use super::build::{Kind, Program};
use super::schedule::CORE;
use super::selection::{END_TO_END, Scope, Selection};
use super::tiers::{self, Tiers};
use crate::compile;
use crate::setup::Machine;
use crate::workspace::Workspace;

/// A fail point acts on every thread of a process, also on those that an earlier test has left. So
/// each test in a module of this name has a process of its own.
const FAIL_POINT_TESTS: &str = "failpoints::";

/// The crates whose doctests only `--full` runs. They instantiate a whole store or transaction
/// layer, and cargo compiles doctests again in every run.
const SLOW_DOCTESTS: [&str; 4] = ["node_config", "raftkv", "server", "storage"];

/// The examples that check their own results, each with its crate.
const EXAMPLES: [&str; 4] = [
    "embedded first_database",
    "engine_rocks engine_alone",
    "server two_nodes",
    "storage embedded_transactions",
];

/// One process to run.
pub(super) struct Job<'a> {
    work: Work<'a>,
    /// The CPU that the job uses, where [`CORE`] is one core.
    pub(super) weight: usize,
}

enum Work<'a> {
    /// These tests of a program, one after another.
    Tests(&'a Program, Vec<String>),
    Example(&'a Program),
    /// The doctests of these crates that match a filter. Cargo runs them itself.
    Doctests(Vec<&'a str>, Option<&'a str>),
}

/// The jobs of a run, in the order in which they start.
#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) jobs: Vec<Job<'a>>,
    /// The number of selected tests that only `--full` runs.
    pub(super) left_for_full: usize,
    /// The selected crates whose doctests only `--full` runs.
    pub(super) doctests_left_for_full: Vec<&'a str>,
    /// Whether one of the jobs upgrades a cluster from the last release.
    pub(super) needs_last_release: bool,
}

impl<'a> Plan<'a> {
    /// Plans the tests of `programs`, which are those of `scope`.
    pub(super) fn new(
        workspace: &Workspace,
        programs: &'a [Program],
        tiers: &Tiers,
        selection: &'a Selection,
        scope: &Scope<'a>,
    ) -> anyhow::Result<Plan<'a>> {
        check_program_names(workspace, programs, tiers.programs(), scope).context(tiers::FILE)?;
        check_program_names(workspace, programs, EXAMPLES, scope).context(file!())?;

        let mut plan = Plan::default();

        let mut documented = Vec::from_iter(scope.crates.iter().copied());
        documented.retain(|name| {
            workspace
                .get(name)
                .is_some_and(|member| member.has_doctests)
        });
        if !selection.full {
            let slow = documented.extract_if(.., |name| SLOW_DOCTESTS.contains(name));
            plan.doctests_left_for_full = slow.collect();
        }

        if !documented.is_empty() && !selection.quick {
            plan.add(
                Work::Doctests(documented, selection.filter.as_deref()),
                CORE,
            );
        }

        for program in programs {
            if program.kind != Kind::Example {
                let tests = program.list_tests()?;
                tiers.check(&program.name(), &tests)?;
                plan.add_tests(program, tests, tiers, selection, scope);
            } else if EXAMPLES.contains(&&*program.name()) && selection.matches(&program.target) {
                plan.add(Work::Example(program), CORE);
            }
        }

        plan.jobs.sort_by_key(Job::start_order);
        Ok(plan)
    }

    fn add(&mut self, work: Work<'a>, weight: usize) {
        self.jobs.push(Job { work, weight });
    }

    fn add_tests(
        &mut self,
        program: &'a Program,
        tests: Vec<String>,
        tiers: &Tiers,
        selection: &Selection,
        scope: &Scope<'_>,
    ) {
        let name = program.name();
        let part = scope
            .end_to_end_part
            .filter(|_| program.package == END_TO_END);

        let mut in_one_process = Vec::new();
        for (position, test) in tests.into_iter().enumerate() {
            if !selection.matches(&test) || part.is_some_and(|part| !part.has(position)) {
                continue;
            }

            if !selection.full && !tiers.is_in_gate(&name, &test) {
                self.left_for_full += 1;
                continue;
            }

            self.needs_last_release |= tiers.is_upgrade(&name, &test);
            if let Some(weight) = tiers.weight(&name, &test) {
                self.add(Work::Tests(program, vec![test]), weight);
            } else if test.contains(FAIL_POINT_TESTS) {
                self.add(Work::Tests(program, vec![test]), CORE);
            } else {
                in_one_process.push(test);
            }
        }

        // Without any name, libtest would run all tests.
        if !in_one_process.is_empty() {
            self.add(Work::Tests(program, in_one_process), CORE);
        }
    }
}

/// Fails if one of `names` is a program that does not exist. It would silently lose its tests or
/// its rules.
fn check_program_names<'a>(
    workspace: &Workspace,
    programs: &[Program],
    names: impl IntoIterator<Item = &'a str>,
    scope: &Scope<'_>,
) -> anyhow::Result<()> {
    for name in names {
        let package = name.split(' ').next().unwrap_or(name);
        let is_unselected = workspace.get(package).is_some() && !scope.crates.contains(package);

        ensure!(
            is_unselected || programs.iter().any(|program| program.name() == name),
            "there is no test program `{name}`"
        );
    }
    Ok(())
}

impl Job<'_> {
    /// A job for several cores starts first, because later it would wait for many to end. Then come
    /// the jobs that mostly wait, and the short unit tests fill the end of the run.
    fn start_order(&self) -> impl Ord + use<> {
        let fits_one_core = self.weight <= CORE;
        let is_unit = matches!(self.work, Work::Tests(program, _) if program.kind == Kind::Unit);

        (fits_one_core, self.weight, is_unit)
    }

    pub(super) fn program_name(&self) -> String {
        match &self.work {
            Work::Tests(program, _) | Work::Example(program) => program.name(),
            Work::Doctests(..) => "doctests".to_owned(),
        }
    }

    /// Returns the name of the program, and that of the test if the job has only one.
    pub(super) fn name(&self) -> String {
        match &self.work {
            Work::Tests(program, tests) if tests.len() == 1 => {
                format!("{}: {}", program.name(), tests[0])
            }
            _ => self.program_name(),
        }
    }

    /// Returns the number of tests that libtest is asked to run, if the job names them.
    pub(super) fn test_count(&self) -> Option<usize> {
        match &self.work {
            Work::Tests(_, tests) => Some(tests.len()),
            Work::Example(_) | Work::Doctests(..) => None,
        }
    }

    /// An example may write to its current directory, so it runs in `scratch`.
    pub(super) fn command(&self, machine: &Machine, scratch: &Path) -> Command {
        const SERIALLY: [&str; 2] = ["--test-threads", "1"];

        match &self.work {
            Work::Example(program) => {
                let mut command = machine.command(&program.executable);
                command.current_dir(scratch);
                command
            }
            Work::Tests(program, tests) => {
                let mut command = machine.command(&program.executable);
                command.current_dir(&program.directory);
                command.args(SERIALLY).arg("--exact").args(tests);
                command
            }
            Work::Doctests(crates, filter) => {
                let mut command = compile::packages(machine, "test", crates);
                command.args(["--doc", "--no-fail-fast", "--"]);
                command.args(SERIALLY).args(filter);
                command
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TESTS: [&str; 5] = ["cluster::grows", "crash", "failpoints::sync", "get", "put"];
    const RULES: &str = r#"
        ["integration_tests it"]
        upgrades = ["crash"]
        weights = { "cluster::" = 40 }
    "#;

    fn program() -> Program {
        Program {
            package: END_TO_END.to_owned(),
            target: "it".to_owned(),
            kind: Kind::Integration,
            directory: Default::default(),
            executable: Default::default(),
        }
    }

    /// Returns the weight and the tests of each job, and the number of tests left for `--full`.
    fn planned(selection: &Selection, scope: &Scope<'_>) -> (Vec<String>, usize) {
        let program = program();
        let tiers = Tiers::parse(RULES).unwrap();

        let mut plan = Plan::default();
        plan.add_tests(
            &program,
            TESTS.map(str::to_owned).into(),
            &tiers,
            selection,
            scope,
        );

        let describe = |job: &Job<'_>| match &job.work {
            Work::Tests(_, tests) => format!("{} {}", job.weight, tests.join(" ")),
            _ => unreachable!("only tests were added"),
        };
        (plan.jobs.iter().map(describe).collect(), plan.left_for_full)
    }

    #[test]
    fn weighted_tests_and_fail_points_have_their_own_processes() {
        let (jobs, left_for_full) = planned(&Selection::default(), &Scope::default());

        assert_eq!(
            jobs,
            ["40 cluster::grows", "100 failpoints::sync", "100 get put"]
        );
        assert_eq!(left_for_full, 1);
    }

    #[test]
    fn full_runs_every_test() {
        let selection = Selection {
            full: true,
            ..Selection::default()
        };
        let (jobs, left_for_full) = planned(&selection, &Scope::default());

        assert_eq!(
            jobs,
            [
                "40 cluster::grows",
                "100 failpoints::sync",
                "100 crash get put"
            ]
        );
        assert_eq!(left_for_full, 0);
    }

    #[test]
    fn filter_selects_within_the_tier() {
        let filtered = |filter: &str| {
            let selection = Selection {
                filter: Some(filter.to_owned()),
                ..Selection::default()
            };
            planned(&selection, &Scope::default())
        };

        assert_eq!(filtered("ut"), (vec!["100 put".to_owned()], 0));
        assert_eq!(filtered("crash"), (Vec::new(), 1));
    }

    #[test]
    fn only_a_selected_upgrade_needs_the_last_release() {
        let program = program();
        let tiers = Tiers::parse(RULES).unwrap();

        for (full, filter, is_needed) in [
            (true, None, true),
            (true, Some("get"), false),
            (false, None, false),
        ] {
            let selection = Selection {
                full,
                filter: filter.map(str::to_owned),
                ..Selection::default()
            };
            let tests = TESTS.map(str::to_owned).into();

            let mut plan = Plan::default();
            plan.add_tests(&program, tests, &tiers, &selection, &Scope::default());
            assert_eq!(plan.needs_last_release, is_needed, "{full} {filter:?}");
        }
    }

    #[test]
    fn part_of_a_program_names_its_tests_and_an_empty_part_selects_none() {
        let jobs_of = |part: &str| {
            let scope = Scope {
                end_to_end_part: part.parse().ok(),
                ..Scope::default()
            };
            let (jobs, _) = planned(&Selection::default(), &scope);
            jobs
        };

        assert_eq!(jobs_of("1/3"), ["40 cluster::grows", "100 get"]);
        assert!(jobs_of("6/6").is_empty());
    }

    #[test]
    fn rules_for_an_unknown_program_are_an_error() {
        let workspace = Workspace::of(&[(END_TO_END, ""), ("kv", "")]);
        let scope = Scope {
            crates: [END_TO_END].into(),
            ..Scope::default()
        };
        let is_accepted =
            |name: &str| check_program_names(&workspace, &[program()], [name], &scope).is_ok();

        assert!(is_accepted("integration_tests it") && is_accepted("kv it"));
        assert!(!is_accepted("integration_tests main") && !is_accepted("vk it"));
    }
}
