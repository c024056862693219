//! Turns the flags of `cargo xtask test` into the crates whose tests run.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;

use crate::process;
use crate::repo::Repo;
use crate::workspace::{FEATURES_CRATE, Workspace};

/// The crate of the end-to-end tests.
pub(super) const END_TO_END: &str = "integration_tests";

/// Crates whose tests start the [`SERVERS`], which no manifest can say.
pub(super) const WITH_SERVERS: [&str; 5] = [END_TO_END, "chaos", "bench", "soak", "tidb_tests"];

/// The programs that those tests start, each named like its crate.
pub(super) const SERVERS: [&str; 3] = ["tikv-server", "pd-server", "tikv-ctl"];

/// Roughly the seconds that the gate takes to build and run the tests of a crate, if that is more
/// than [`USUAL_COST`]. Only the balance of the shards depends on it.
const COSTS: [(&str, usize); 6] = [
    (END_TO_END, 300),
    ("simulation", 170),
    ("server", 80),
    ("storage", 50),
    ("bench", 40),
    ("pd", 35),
];
const USUAL_COST: usize = 7;

/// The tests to run; by default all that are in the gate.
#[derive(Args, Default)]
pub(crate) struct Selection {
    /// Run only tests whose name contains this text.
    pub(super) filter: Option<String>,
    /// Build and run only the tests of this crate. Can be repeated.
    #[arg(short, long = "package", value_name = "CRATE")]
    pub(super) packages: Vec<String>,
    /// Build and run only the tests that the changes since this git revision can affect, committed
    /// or not.
    #[arg(long, value_name = "REV")]
    pub(super) changed_since: Option<String>,
    /// Build and run only part I of N of the selected tests, as in 1/4. The N parts together are
    /// all of them.
    #[arg(long, value_name = "I/N")]
    pub(super) shard: Option<Part>,
    /// Leave out the crates that start real servers, and the doctests.
    #[arg(long)]
    pub(super) quick: bool,
    /// Add random faults on real processes, resource bounds, long scenarios and outside programs,
    /// and run each campaign in full.
    #[arg(long, conflicts_with = "quick")]
    pub(crate) full: bool,
    /// Install the optional programs that this machine can get, and fail if a test is skipped
    /// although it could run.
    #[arg(long)]
    pub(super) ci: bool,
    /// Kill a test as hung after this many minutes [default: 10, or 60 with --full].
    #[arg(long, value_name = "MINUTES")]
    pub(super) timeout: Option<NonZeroU32>,
}

/// One of `count` parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// Counted from 0.
    index: usize,
    count: usize,
}

impl Part {
    pub(super) fn has(self, position: usize) -> bool {
        position % self.count == self.index
    }

    pub(super) fn is_whole(self) -> bool {
        self.count == 1
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Part, String> {
        let numbers = text.split_once('/');
        let number = numbers.and_then(|(number, _)| number.parse::<usize>().ok());
        let count = numbers.and_then(|(_, count)| count.parse::<usize>().ok());

        match (number, count) {
            (Some(number), Some(count)) if (1..=count).contains(&number) => Ok(Part {
                index: number - 1,
                count,
            }),
            _ => Err("expected I/N with I from 1 to N, as in 1/4".to_owned()),
        }
    }
}

/// The crates whose tests run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Scope<'a> {
    pub(super) crates: BTreeSet<&'a str>,
    /// The part of the end-to-end tests that runs, if they are divided among shards.
    pub(super) end_to_end_part: Option<Part>,
}

impl Scope<'_> {
    pub(super) fn starts_servers(&self) -> bool {
        WITH_SERVERS.iter().any(|name| self.crates.contains(name))
    }
}

impl Selection {
    pub(crate) fn all_in_ci() -> Selection {
        Selection {
            ci: true,
            ..Selection::default()
        }
    }

    /// Returns the time after which a test counts as hung.
    pub(super) fn limit(&self) -> Duration {
        let default = if self.full { 60 } else { 10 };

        Duration::from_mins(self.timeout.map_or(default, NonZeroU32::get).into())
    }

    pub(super) fn matches(&self, test: &str) -> bool {
        self.filter
            .as_ref()
            .is_none_or(|filter| test.contains(filter))
    }

    pub(super) fn scope<'a>(
        &self,
        repo: &Repo,
        workspace: &'a Workspace,
    ) -> anyhow::Result<Scope<'a>> {
        let mut crates = self.named_crates(workspace)?;

        if let Some(revision) = &self.changed_since {
            let changes = Changes::of(workspace, &changed_files(repo, revision)?);
            crates.retain(|name| changes.affect_tests_of(workspace, name));
        }

        Ok(match self.shard {
            Some(shard) => shard_of(&crates, shard),
            None => Scope {
                crates,
                end_to_end_part: None,
            },
        })
    }

    fn named_crates<'a>(&self, workspace: &'a Workspace) -> anyhow::Result<BTreeSet<&'a str>> {
        for package in &self.packages {
            let exists = workspace.get(package).is_some();
            ensure!(exists, "the workspace has no crate `{package}`");
        }

        let is_named = |name: &&str| match self.packages.is_empty() {
            true => !(self.quick && WITH_SERVERS.contains(name)),
            false => self.packages.iter().any(|package| package == name),
        };
        let names = workspace.crates().map(|(name, _)| name);
        Ok(names
            .filter(|name| *name != FEATURES_CRATE)
            .filter(is_named)
            .collect())
    }
}

/// Returns the files that differ from `revision`, also those that git does not track yet.
fn changed_files(repo: &Repo, revision: &str) -> anyhow::Result<Vec<String>> {
    let mut diff = repo.git();
    diff.args([
        "diff",
        "-z",
        "--name-only",
        "--no-renames",
        "--end-of-options",
    ]);
    let mut names = process::read(diff.args([revision, "--"]))
        .with_context(|| format!("cannot compare with `{revision}`: is it fetched?"))?;

    let mut untracked = repo.git();
    untracked.args(["ls-files", "-z", "--others", "--exclude-standard"]);
    names.extend(process::read(&mut untracked)?);

    let names = String::from_utf8_lossy(&names);
    Ok(names.split_terminator('\0').map(str::to_owned).collect())
}

/// What a set of changed files can affect.
#[derive(Default)]
struct Changes<'a> {
    /// A file has changed that any crate may depend on, such as `Cargo.lock` or a page of the
    /// manual, which tests read.
    affect_everything: bool,
    /// The crates that have changed for their dependents too.
    libraries: BTreeSet<&'a str>,
    /// The crates of which only tests have changed.
    tests: BTreeSet<&'a str>,
}

impl<'a> Changes<'a> {
    fn of(workspace: &'a Workspace, files: &[String]) -> Changes<'a> {
        let mut changes = Changes::default();

        for file in files {
            match workspace.owner_of(file) {
                None | Some(FEATURES_CRATE) => changes.affect_everything = true,
                Some(name) if file.ends_with(".rs") && is_only_for_tests(file) => {
                    changes.tests.insert(name);
                }
                Some(name) => {
                    changes.libraries.insert(name);
                }
            }
        }
        changes
    }

    fn affect_tests_of(&self, workspace: &Workspace, name: &str) -> bool {
        let mut used = workspace.built_for_tests_of(name);
        if WITH_SERVERS.contains(&name) {
            // The test of the packages runs `xtask`.
            let programs = SERVERS.into_iter().chain(["xtask"]);
            used.extend(programs.flat_map(|program| workspace.built_for_tests_of(program)));
        }

        self.affect_everything || self.tests.contains(name) || !used.is_disjoint(&self.libraries)
    }
}

fn is_only_for_tests(file: &str) -> bool {
    file.contains("/tests/") || file.ends_with("/tests.rs")
}

/// Divides `crates` into shards of similar cost, and returns one. The result depends on nothing but
/// the arguments, so all machines of a pipeline agree.
fn shard_of<'a>(crates: &BTreeSet<&'a str>, shard: Part) -> Scope<'a> {
    let cost_of = |name: &str| {
        let known = COSTS.iter().find(|(costly, _)| *costly == name);
        known.map_or(USUAL_COST, |(_, cost)| *cost)
    };
    let total_cost: usize = crates.iter().map(|name| cost_of(name)).sum();

    let mut loads = vec![0; shard.count];
    let mut scope = Scope::default();

    // The end-to-end tests may cost more than a shard's share, so the first shards divide them.
    if let Some(name) = crates.get(END_TO_END) {
        let count = (cost_of(name) * shard.count).div_ceil(total_cost);
        loads[..count].fill(cost_of(name) / count);

        if shard.index < count {
            scope.crates.insert(name);
            scope.end_to_end_part = (count > 1).then_some(Part { count, ..shard });
        }
    }

    let mut others: Vec<_> = crates.iter().filter(|name| **name != END_TO_END).collect();
    others.sort_by_key(|name| std::cmp::Reverse(cost_of(name)));
    for name in others {
        let lightest = (0..shard.count).min_by_key(|index| loads[*index]);
        let lightest = lightest.expect("there is a shard");

        loads[lightest] += cost_of(name);
        if lightest == shard.index {
            scope.crates.insert(name);
        }
    }
    scope
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workspace() -> Workspace {
        Workspace::of(&[
            ("codec", ""),
            ("mvcc", "codec dev:test_tools"),
            ("storage", "mvcc"),
            ("placement", ""),
            ("test_tools", ""),
            ("tikv-server", "storage"),
            (END_TO_END, ""),
            (FEATURES_CRATE, "dev:storage"),
        ])
    }

    fn affected_by(file: &str) -> String {
        let workspace = workspace();
        let changes = Changes::of(&workspace, &[file.to_owned()]);

        let mut crates = Selection::default().named_crates(&workspace).unwrap();
        crates.retain(|name| changes.affect_tests_of(&workspace, name));
        Vec::from_iter(crates).join(" ")
    }

    #[test]
    fn change_selects_its_crate_and_all_that_build_or_start_it() {
        assert_eq!(
            affected_by("crates/mvcc/src/lib.rs"),
            "integration_tests mvcc storage tikv-server"
        );
        assert_eq!(affected_by("crates/mvcc/tests/it/main.rs"), "mvcc");
        assert_eq!(
            affected_by("crates/test_tools/src/lib.rs"),
            "mvcc test_tools"
        );
        assert_eq!(affected_by("Cargo.lock").split(' ').count(), 7);
    }

    #[test]
    fn quick_leaves_out_the_servers_unless_they_are_named() {
        let workspace = workspace();
        let mut selection = Selection {
            quick: true,
            ..Selection::default()
        };
        let crates = selection.named_crates(&workspace).unwrap();
        assert!(crates.contains("storage") && !crates.contains(END_TO_END));

        selection.packages.push(END_TO_END.to_owned());
        let crates = selection.named_crates(&workspace).unwrap();
        assert_eq!(crates, BTreeSet::from([END_TO_END]));

        selection.packages.push("storag".to_owned());
        assert!(selection.named_crates(&workspace).is_err());
    }

    #[test]
    fn shards_together_run_every_test_once() {
        let workspace = workspace();
        let crates = Selection::default().named_crates(&workspace).unwrap();

        for count in 1..=12 {
            let shards = (0..count).map(|index| shard_of(&crates, Part { index, count }));
            let shards: Vec<_> = shards.collect();

            for name in &crates {
                for test in 0..20 {
                    let runs_test = |shard: &&Scope<'_>| {
                        let part = shard.end_to_end_part.filter(|_| *name == END_TO_END);
                        shard.crates.contains(name) && part.is_none_or(|part| part.has(test))
                    };
                    let runs = shards.iter().filter(runs_test).count();
                    assert_eq!(runs, 1, "test {test} of {name} in {count} shards");
                }
            }
        }
    }

    #[test]
    fn shard_is_counted_from_one() {
        assert_eq!("1/4".parse(), Ok(Part { index: 0, count: 4 }));

        for invalid in ["0/4", "5/4", "1/0", "1", "a/b"] {
            assert!(invalid.parse::<Part>().is_err(), "{invalid}");
        }
    }
}
