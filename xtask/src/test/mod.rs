//! `cargo xtask test` and `cargo xtask bless`: prepares the machine for the selected crates, builds
//! their tests, and runs the test programs directly.

mod build;
mod outcome;
mod plan;
mod release;
mod runner;
mod schedule;
mod scratch;
mod selection;
mod tiers;
mod watchdog;

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, bail, ensure};

use crate::ci::tools::{self, TestTools};
use crate::compile::{self, Profile};
use crate::dist;
use crate::repo::Repo;
use crate::setup::{self, Build, Machine, Needs};
use crate::workspace::Workspace;
use build::Program;
use outcome::Outcome;
use plan::Plan;
use runner::Runner;
use scratch::Scratch;
pub(crate) use selection::Selection;
use selection::{END_TO_END, SERVERS, Scope};
use tiers::Tiers;

const BLESS_VARIABLE: &str = "BLESS";
const LOCK_FILE: &str = "test.lock";
const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

/// Builds and runs the tests.
pub(crate) fn test(repo: &Repo, selection: &Selection) -> anyhow::Result<()> {
    run(repo, selection, Vec::new())
}

/// Builds and runs the tests with `BLESS=1`.
pub(crate) fn bless(repo: &Repo, selection: &Selection) -> anyhow::Result<()> {
    println!("bless: review the diff before you commit it");

    run(repo, selection, vec![(BLESS_VARIABLE, "1".into())])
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

    let tiers = fs::read_to_string(repo.root().join(tiers::FILE)).context(tiers::FILE)?;
    let tiers = Tiers::parse(&tiers).context(tiers::FILE)?;

    let _lock = exclude_other_runs(&repo.target_directory())?;
    let scratch = Scratch::create(repo, selection)?;
    let (machine, programs) = prepare(repo, &workspace, &scope, &scratch)?;
    let tools = prepare_tools(&machine, selection, &scope);

    println!("test: the data is in {}", scratch.directory.display());
    variables.push(("TMPDIR", scratch.directory.clone().into()));

    // `test_tools::tier` reads it.
    let tier = if selection.full { "full" } else { "gate" };
    variables.push(("TIKV_TEST_TIER", tier.into()));

    // The gate always tries the same cases of a property, and `--full` new ones.
    if !selection.full && env::var_os(SEED_VARIABLE).is_none() {
        variables.push((SEED_VARIABLE, "1".into()));
    }

    // XorShift: in a debug build, proptest's default generator is slower than many properties.
    if !selection.full {
        variables.push(("PROPTEST_RNG_ALGORITHM", "xs".into()));
    }

    // The servers are up to date, so the tests that start them need not call cargo.
    variables.push(("TIKV_TEST_BINARIES", Profile::Dev.directory(repo).into()));
    for (variable, program) in &tools.variables {
        variables.push((variable, program.into()));
    }

    let plan = Plan::new(&workspace, &programs, &tiers, selection, &scope)?;
    if plan.needs_last_release
        && let Some(server) = release::prepare(repo)?
    {
        variables.push((release::SERVER_VARIABLE, server.into()));
    }

    let runner = Runner {
        machine: &machine,
        scratch: &scratch.directory,
        variables,
        limit: selection.limit(),
    };
    let outcome = runner.run_all(&plan.jobs)?;

    if plan.left_for_full > 0 {
        println!("{} more tests run only with --full", plan.left_for_full);
    }
    if !plan.doctests_left_for_full.is_empty() {
        let crates = plan.doctests_left_for_full.join(", ");
        println!("the doctests of {crates} run only with --full");
    }
    println!("{}", outcome.summary());

    ensure!(!outcome.has_failed(), "tests failed");
    scratch.release()?;

    let has_other_shards = selection.shard.is_some_and(|shard| !shard.is_whole());
    if outcome.is_empty() && has_other_shards {
        println!("this shard has none of the selected tests");
    } else if outcome.is_empty() {
        ensure!(
            plan.left_for_full == 0,
            "no selected test is in the gate: add --full"
        );
        if let Some(filter) = &selection.filter {
            bail!("no test matches `{filter}`");
        }
    }

    let unexpected = outcome.unexpected_needs(&tools.unavailable);
    ensure!(
        !selection.ci || unexpected.is_empty(),
        "tests were skipped without {unexpected:?}, which this machine should have"
    );
    Ok(())
}

/// Waits until no other run uses the target directory. Two runs would read each other's logs, and
/// replace each other's servers. The returned file holds the lock.
fn exclude_other_runs(target: &Path) -> anyhow::Result<File> {
    let path = target.join(LOCK_FILE);
    let failed = || format!("failed to lock {}", path.display());

    fs::create_dir_all(target).with_context(failed)?;
    let lock = File::create(&path).with_context(failed)?;

    if lock.try_lock().is_err() {
        println!("test: waiting for another run in {}", target.display());
        lock.lock().with_context(failed)?;
    }
    Ok(lock)
}

/// Sets the machine up as far as `scope` needs it, and builds its tests.
fn prepare(
    repo: &Repo,
    workspace: &Workspace,
    scope: &Scope<'_>,
    scratch: &Scratch,
) -> anyhow::Result<(Machine, Vec<Program>)> {
    let crates = Vec::from_iter(scope.crates.iter().copied());

    if !scope.starts_servers() {
        let built = crates
            .iter()
            .flat_map(|name| workspace.built_for_tests_of(name));
        let machine = setup::setup_for(
            repo,
            Build::unmeasured(Profile::Dev),
            Needs::of(&built.collect()),
        )?;
        let programs = build::build_crates(&machine, &crates)?;
        return Ok((machine, programs));
    }

    // The first check saves a user the wait for the build, which may share the disk.
    let build_bytes = match scratch.directory.starts_with(repo.target_directory()) {
        true => Build::TESTS.remaining_bytes(repo),
        false => 0,
    };
    scratch.ensure_space(build_bytes)?;

    let machine = setup::setup(repo, Build::TESTS)?;
    let programs = build::build_crates(&machine, &crates)?;
    if !SERVERS.iter().all(|server| crates.contains(server)) {
        compile::programs(&machine, Profile::Dev, &SERVERS)?;
    }
    scratch.ensure_space(0)?;

    Ok((machine, programs))
}

/// Prepares the optional programs. One that is missing only makes its tests skip.
fn prepare_tools(machine: &Machine, selection: &Selection, scope: &Scope<'_>) -> TestTools {
    let tools = match selection.ci && scope.starts_servers() {
        true => tools::install_for_tests(machine, selection),
        false => TestTools::default(),
    };

    // Otherwise the test of the packages would compile cargo-deb while other tests run.
    let makes_packages =
        selection.full && scope.crates.contains(END_TO_END) && selection.filter.is_none();
    if makes_packages
        && dist::has_debian_tools()
        && let Err(error) = dist::tools(machine)
    {
        println!("the test of the packages will fail: {error:#}");
    }
    tools
}

#[cfg(test)]
mod tests {
    use std::fs::TryLockError;
    use std::process;

    use super::*;

    #[test]
    fn run_excludes_others_until_it_ends() {
        let target = env::temp_dir().join(format!("xtask-lock-{}", process::id()));

        let first_run = exclude_other_runs(&target).unwrap();
        let other = File::open(target.join(LOCK_FILE)).unwrap();
        assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));

        drop(first_run);
        let _second_run = exclude_other_runs(&target).unwrap();
        assert!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)));

        fs::remove_dir_all(target).unwrap();
    }
}
