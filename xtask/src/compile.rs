//! Builds targets of the workspace so that all commands share one debug build.
//!
//! Cargo unifies the features of the packages that one command selects, so a command with another
//! selection would compile shared dependencies a second time. Every debug build therefore also
//! selects `workspace_features`, whose dev-dependencies have the features of the whole workspace.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process;
use crate::repo::Repo;
use crate::setup::{Machine, resources};
use crate::workspace::FEATURES_CRATE;

/// The cargo profile of a build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    Dev,
    Release,
}

impl Profile {
    pub(crate) fn of(release: bool) -> Profile {
        match release {
            true => Profile::Release,
            false => Profile::Dev,
        }
    }

    /// Returns the directory of the programs.
    pub(crate) fn directory(self, repo: &Repo) -> PathBuf {
        repo.target_directory().join(match self {
            Profile::Dev => "debug",
            Profile::Release => "release",
        })
    }
}

/// Returns `cargo SUBCOMMAND` for all crates. The caller adds targets, and among them tests or
/// examples: only then does cargo include the features of dev-dependencies.
pub(crate) fn workspace(machine: &Machine, subcommand: &str) -> Command {
    let mut command = cargo(machine);
    command.args([subcommand, "--workspace"]);
    command
}

/// Like [`workspace`], but cargo builds only `packages` and what they depend on.
pub(crate) fn packages(machine: &Machine, subcommand: &str, packages: &[&str]) -> Command {
    let mut command = cargo(machine);
    command.arg(subcommand);

    for package in packages.iter().chain([&FEATURES_CRATE]) {
        command.args(["--package", package]);
    }
    command
}

/// Returns a cargo command whose compilers use huge pages, which halves their time in the kernel.
pub(crate) fn cargo(machine: &Machine) -> Command {
    let mut command = machine.cargo();

    // Cargo starts a compiler for each core, whatever the memory.
    let jobs = resources::jobs();
    if jobs < process::cores() && std::env::var_os("CARGO_BUILD_JOBS").is_none() {
        command.env("CARGO_BUILD_JOBS", jobs.to_string());
    }

    if Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
        // The allocator of rustc is jemalloc.
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    command
}

/// Builds `programs`, each named like its package, and returns their directory.
pub(crate) fn programs(
    machine: &Machine,
    profile: Profile,
    programs: &[&str],
) -> anyhow::Result<PathBuf> {
    match profile {
        Profile::Dev => {
            let mut build = packages(machine, "build", programs);
            process::run(build.args(["--bins", "--examples"]))?;
        }
        Profile::Release => {
            let mut build = cargo(machine);
            build.args(["build", "--release"]);
            for program in programs {
                build.args(["--package", program]);
            }
            process::run(&mut build)?;
        }
    }

    Ok(profile.directory(machine.repo()))
}
