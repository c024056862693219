//! `cargo xtask chaos`: real servers in trouble, for as long as one likes.

use clap::Args;

use crate::process::run;
use crate::setup::Machine;

/// How long, and which troubles.
#[derive(Args)]
pub(crate) struct Troubles {
    /// Chooses the troubles.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// How long.
    #[arg(long, value_name = "M", default_value_t = 1)]
    minutes: u64,
    /// One server is in trouble at a time instead of two, so that the cluster should answer all the time.
    #[arg(long)]
    keep_majority: bool,
    /// Builds everything with all optimisation.
    #[arg(long)]
    release: bool,
}

/// Builds the programs and runs them.
pub(crate) fn chaos(machine: &Machine, troubles: &Troubles) -> anyhow::Result<()> {
    let release = troubles.release.then_some("--release");
    let programs = ["tikv-server", "tikv-ctl", "chaos"];
    let packages = programs.iter().flat_map(|name| ["--package", name]);
    run(machine.cargo().arg("build").args(release).args(packages))?;
    let profile = match troubles.release {
        true => "release",
        false => "debug",
    };
    let place = machine.target_directory().join(profile);
    let mut command = std::process::Command::new(place.join("chaos"));
    command.env("TIKV_TEST_BINARIES", &place);
    command.args(["--seed", &troubles.seed.to_string()]);
    command.args(["--minutes", &troubles.minutes.to_string()]);
    command.args(troubles.keep_majority.then_some("--keep-majority"));
    run(&mut command)
}
