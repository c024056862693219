//! `cargo xtask ci`: what `.ci/run` runs. It writes nothing that git tracks.
//!
//! The cheap checks come first. `codegen --check` builds a part of what the tests need anyway.

pub(crate) mod tools;

use anyhow::ensure;
use clap::Args;

use crate::repo::Repo;
use crate::timings::{Timings, timed};
use crate::{book, codegen, lint, process, promises, setup, test, tidy};

/// The checks to run.
#[derive(Args)]
pub(crate) struct Checks {
    /// Leave out the tests, for a pipeline that runs them in shards.
    #[arg(long)]
    no_tests: bool,
}

/// Runs every check, and prints the time of each, also after a failure.
pub(crate) fn ci(repo: &Repo, checks: &Checks) -> anyhow::Result<()> {
    let before = git_status(repo)?;
    let mut timings = Timings::default();
    let (result, total) = timed(|| steps(repo, checks, &mut timings));
    timings.add("total", total);
    println!("{}", timings.table("time of each step"));
    result?;
    ensure!(
        git_status(repo)? == before,
        "the checks changed the tree: see `git status`"
    );
    Ok(())
}

fn steps(repo: &Repo, checks: &Checks, timings: &mut Timings) -> anyhow::Result<()> {
    let machine = timings.step("setup", || setup::setup(repo, setup::Build::TESTS))?;
    timings.step("tidy", || tidy::tidy(repo))?;
    timings.step("promises --check", || {
        promises::promises(repo, promises::Mode::Check)
    })?;
    timings.step("tools", || tools::install_linters(&machine));
    timings.step("book", || book::book_if_installed(&machine))?;
    timings.step("lint", || lint::lint(&machine, lint::Deny::Install))?;
    timings.step("codegen --check", || {
        codegen::codegen(&machine, codegen::Mode::Check)
    })?;

    if checks.no_tests {
        return Ok(());
    }
    timings.step("test", || test::test(repo, &test::Selection::all_in_ci()))
}

fn git_status(repo: &Repo) -> anyhow::Result<Vec<u8>> {
    process::read(repo.git().args(["status", "--porcelain"]))
}
