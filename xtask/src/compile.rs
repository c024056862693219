//! Builds targets of the workspace so that all commands share one debug build.
//!
//! Cargo unifies the features of the packages that one command selects, so a command with another
//! selection compiles shared dependencies a second time. Every debug build therefore selects the
//! whole workspace with the same features, and differs only in its targets.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup::Machine;
use crate::{codegen, process};

/// The features of every debug build: the fail points that some tests switch on.
const FEATURES: &str =
    "bench/failpoints,kv/failpoints,raft_log_engine/failpoints,storage/failpoints";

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
}

/// Returns `cargo SUBCOMMAND` with the shared selection. The caller adds targets, and among them a
/// test or an example: only then does cargo include the features of dev-dependencies.
pub(crate) fn workspace(machine: &Machine, subcommand: &str) -> Command {
    let mut command = cargo(machine);
    command.args([subcommand, "--workspace", "--features", FEATURES]);
    command
}

/// Returns a cargo command whose compilers use huge pages, which halves their time in the kernel.
fn cargo(machine: &Machine) -> Command {
    let mut command = machine.cargo();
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
    let (mut build, flag, directory) = match profile {
        Profile::Dev => {
            let mut build = workspace(machine, "build");
            let (examples, _) = codegen::DOCUMENTS[0];
            build.args(["--example", examples[0]]);
            (build, "--bin", "debug")
        }
        Profile::Release => {
            let mut build = cargo(machine);
            build.args(["build", "--release"]);
            (build, "--package", "release")
        }
    };
    for program in programs {
        build.args([flag, program]);
    }
    process::run(&mut build)?;
    Ok(machine.target_directory().join(directory))
}
