//! `cargo xtask chaos`: injects faults into real servers under client load.

use std::process::Command;

use clap::Args;

use crate::compile::{self, Profile};
use crate::process::run;
use crate::setup::Machine;

/// The faults to inject, and for how long.
#[derive(Args)]
pub(crate) struct Campaign {
    /// The seed that selects the faults.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// The length of the run, in minutes.
    #[arg(long, value_name = "M", default_value_t = 1)]
    minutes: u64,
    /// Inject faults into one server at a time instead of two, so that a quorum stays available.
    #[arg(long)]
    keep_majority: bool,
    /// Split and merge regions all the time, beside the faults.
    #[arg(long, conflicts_with_all = ["power_losses", "operator"])]
    merges: bool,
    /// Inject only power losses, this many, into clusters that grow from one server to three.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["minutes", "keep_majority"])]
    power_losses: Option<u64>,
    /// Instead of faults, run an operator's steps: joins, wipes, address changes and mistakes.
    #[arg(long, conflicts_with_all = ["power_losses", "keep_majority"])]
    operator: bool,
    /// With --operator, run fewer and slower clients.
    #[arg(long, requires = "operator")]
    light_load: bool,
    /// Run all ways to change data at once against one model, each seed for --minutes.
    #[arg(long, conflicts_with_all = ["power_losses", "keep_majority", "operator", "merges"])]
    combined: bool,
    /// With --combined, the number of seeds, from --seed on. By default 1, or one for each runbook.
    #[arg(long, value_name = "COUNT", requires = "combined")]
    seeds: Option<u64>,
    /// With --combined, the number of seeds that run at the same time.
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "combined")]
    jobs: usize,
    /// With --combined, give every seed frequent power losses instead of its own faults.
    #[arg(long, requires = "combined")]
    only_power_losses: bool,
    /// With --combined, give every seed encryption at rest, and not only the odd ones.
    #[arg(long, requires = "combined")]
    encrypted: bool,
    /// With --combined, drill a runbook of the manual in each seed, instead of injecting faults.
    #[arg(long, requires = "combined", conflicts_with_all = ["only_power_losses", "minutes"])]
    runbooks: bool,
    /// Use a release build.
    #[arg(long)]
    pub(crate) release: bool,
}

/// Builds the programs and runs the campaign.
pub(crate) fn chaos(machine: &Machine, campaign: &Campaign) -> anyhow::Result<()> {
    let programs = ["tikv-server", "pd-server", "tikv-ctl", "chaos"];
    let programs = compile::programs(machine, Profile::of(campaign.release), &programs)?;
    let mut command = Command::new(programs.join("chaos"));
    command.env("TIKV_TEST_BINARIES", &programs);
    command.args(["--seed", &campaign.seed.to_string()]);
    match campaign.power_losses {
        Some(count) => command.args(["--power-losses", &count.to_string()]),
        None => command.args(["--minutes", &campaign.minutes.to_string()]),
    };
    command.args(campaign.keep_majority.then_some("--keep-majority"));
    command.args(campaign.merges.then_some("--merges"));
    command.args(campaign.operator.then_some("--operator"));
    command.args(campaign.light_load.then_some("--light-load"));
    if campaign.combined {
        command.arg("--combined");
        command.args(campaign.seeds.map(|seeds| format!("--seeds={seeds}")));
        command.args(["--jobs", &campaign.jobs.to_string()]);
        command.args(campaign.only_power_losses.then_some("--only-power-losses"));
        command.args(campaign.encrypted.then_some("--encrypted"));
        command.args(campaign.runbooks.then_some("--runbooks"));
    }
    run(&mut command)
}
