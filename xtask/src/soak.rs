//! `cargo xtask soak`: builds the programs in release mode, and starts the endurance run.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context as _;

use crate::compile::{self, Profile};
use crate::setup::Machine;

/// Replaces this process with the run, which thus gets the signals and decides the exit code.
pub(crate) fn soak(machine: &Machine, flags: &[String]) -> anyhow::Result<()> {
    let programs = ["tikv-server", "tikv-ctl", "soak"];
    let programs = compile::programs(machine, Profile::Release, &programs)?;

    let mut run = Command::new(programs.join("soak"));
    run.env("TIKV_TEST_BINARIES", &programs).args(flags);

    Err(run.exec()).context("failed to start the run")
}
