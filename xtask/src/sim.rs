//! `cargo xtask sim`: simulates whole clusters with faults. Each run is determined by its seed.

use std::process::Command;

use clap::Args;

use crate::compile::{self, Profile};
use crate::process::run;
use crate::setup::Machine;

/// The seeds to run.
#[derive(Args)]
pub(crate) struct Seeds {
    /// The first seed.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// The number of seeds. With a single seed, the events of the run are printed.
    #[arg(long, value_name = "K", default_value_t = 1)]
    iterations: u64,
    /// Use a release build, which takes minutes to compile and runs several times as fast.
    #[arg(long)]
    pub(crate) release: bool,
}

/// Builds the simulator and runs it.
pub(crate) fn sim(machine: &Machine, seeds: &Seeds) -> anyhow::Result<()> {
    let programs = compile::programs(machine, Profile::of(seeds.release), &["simulation"])?;
    let mut command = Command::new(programs.join("simulation"));
    command.args(["--seed", &seeds.seed.to_string()]);
    command.args(["--iterations", &seeds.iterations.to_string()]);
    run(&mut command)
}
