//! `cargo xtask test` and `cargo xtask bless`: prepares the machine for the selected crates, builds
//! their tests, and runs the test programs directly.

mod build;
mod outcome;
mod plan;
mod runner;
mod schedule;
mod selection;
mod tiers;
mod watchdog;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, bail, ensure};

use crate::ci::tools::{self, TestTools};
use crate::compile::{self, Profile};
use crate::dist;
use crate::repo::Repo;
use crate::setup::resources::{self, GIB};
use crate::setup::{self, Build, Machine, Needs};
use crate::workspace::Workspace;
use build::Program;
use outcome::Outcome;
use plan::Plan;
use runner::Runner;
pub(crate) use selection::Selection;
use selection::{END_TO_END, SERVERS, Scope};
use tiers::Tiers;

const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

/// Names another directory for the data of the tests.
const SCRATCH_VARIABLE: &str = "TIKV_TEST_TMPDIR";

/// PD places no replica on a store with less than 8 GiB free, and the tests write some data.
const SCRATCH_BYTES: u64 = 10 * GIB;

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

    let tiers = fs::read_to_string(repo.root().join(tiers::FILE)).context(tiers::FILE)?;
    let tiers = Tiers::parse(&tiers).context(tiers::FILE)?;

    let scratch = create_scratch_directory(repo)?;
    let (machine, programs) = prepare(repo, &workspace, &scope, &scratch)?;
    let tools = prepare_tools(&machine, selection, &scope);

    variables.push(("TMPDIR", scratch.into()));

    // `test_tools::tier` reads it.
    let tier = if selection.full { "full" } else { "gate" };
    variables.push(("TIKV_TEST_TIER", tier.into()));

    // The gate always tries the same cases of a property, and `--full` new ones.
    if !selection.full && env::var_os(SEED_VARIABLE).is_none() {
        variables.push((SEED_VARIABLE, "1".into()));
    }

    // The servers are up to date, so the tests that start them need not call cargo.
    variables.push(("TIKV_TEST_BINARIES", Profile::Dev.directory(repo).into()));
    for (variable, program) in &tools.variables {
        variables.push((variable, program.into()));
    }

    let plan = Plan::new(&workspace, &programs, &tiers, selection, &scope)?;
    let runner = Runner {
        machine: &machine,
        variables,
        limit: selection.limit(),
    };
    let outcome = runner.run_all(&plan.jobs)?;

    if plan.left_for_full > 0 {
        println!("{} more tests run only with --full", plan.left_for_full);
    }
    println!("{}", outcome.summary());

    ensure!(!outcome.has_failed(), "tests failed");

    // Another shard may have the tests.
    if outcome.is_empty() && selection.shard.is_none() {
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

/// The directory is below the target directory by default, because `/tmp` is often a small tmpfs.
fn create_scratch_directory(repo: &Repo) -> anyhow::Result<PathBuf> {
    let directory = match env::var_os(SCRATCH_VARIABLE) {
        Some(directory) => std::path::absolute(directory)?,
        None => repo.target_directory().join("test-data"),
    };

    fs::create_dir_all(&directory)
        .with_context(|| format!("failed to create {}", directory.display()))?;
    Ok(directory)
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
        let machine = setup::setup_for(
            repo,
            Build::unmeasured(Profile::Dev),
            Needs::of(&built.collect()),
        )?;
        let programs = build::build_crates(&machine, &crates)?;
        return Ok((machine, programs));
    }

    // The first check saves a user the wait for the build, which usually shares the disk.
    let mut needed_bytes = SCRATCH_BYTES;
    if scratch.starts_with(repo.target_directory()) {
        needed_bytes += Build::TESTS.remaining_bytes(repo);
    }
    resources::ensure_space(scratch, needed_bytes, SCRATCH_VARIABLE)?;

    let machine = setup::setup(repo, Build::TESTS)?;
    let programs = build::build_crates(&machine, &crates)?;
    if !SERVERS.iter().all(|server| crates.contains(server)) {
        compile::programs(&machine, Profile::Dev, &SERVERS)?;
    }
    resources::ensure_space(scratch, SCRATCH_BYTES, SCRATCH_VARIABLE)?;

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
