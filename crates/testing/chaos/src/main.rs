//! The binary behind `cargo xtask chaos`.
#![allow(clippy::print_stdout, reason = "a command-line tool prints its output")]

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use chaos::{
    CombinedPlan, Load, OperatorPlan, Plan, PowerLossPlan, run, run_combined, run_operator,
    run_power_losses,
};
use clap::Parser;

/// Start three servers and inject faults into them under client load.
#[derive(Parser)]
struct Arguments {
    /// Seed that selects the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of the run in minutes. The last round always completes.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// Inject faults into one server at a time instead of two, so that the cluster keeps its
    /// quorum.
    #[arg(long)]
    keep_majority: bool,
    /// Split and merge regions all the time, beside the faults.
    #[arg(long, conflicts_with_all = ["power_losses", "operator"])]
    merges: bool,
    /// Inject only power losses, this many, into clusters that grow from one server to three.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["minutes", "keep_majority"])]
    power_losses: Option<u64>,
    /// Instead of injecting faults, join, wipe, re-address, misconfigure, decommission and restart
    /// servers. Every kind of step runs at least once, even with `--minutes 0`.
    #[arg(long, conflicts_with_all = ["power_losses", "keep_majority"])]
    operator: bool,
    /// Run fewer and slower clients, for a debug build or a busy machine.
    #[arg(long, requires = "operator")]
    light_load: bool,
    /// Run the combined test: all ways to change data at once, under faults, against one model.
    /// Each seed runs on a new cluster for --minutes.
    #[arg(long, conflicts_with_all = ["power_losses", "keep_majority", "operator", "merges"])]
    combined: bool,
    /// The number of seeds to run, from --seed on. By default 1, or one for each runbook.
    #[arg(long, value_name = "COUNT", requires = "combined")]
    seeds: Option<u64>,
    /// The number of seeds that run at the same time.
    #[arg(long, value_name = "COUNT", default_value = "1", requires = "combined")]
    jobs: NonZeroUsize,
    /// Give every seed frequent power losses instead of the faults that it would pick.
    #[arg(long, requires = "combined")]
    only_power_losses: bool,
    /// Give every seed encryption at rest, and not only the odd ones.
    #[arg(long, requires = "combined")]
    encrypted: bool,
    /// Instead of injecting faults, drill the runbooks of the manual, one in each seed.
    #[arg(long, requires = "combined", conflicts_with = "only_power_losses")]
    runbooks: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    let Arguments {
        seed,
        minutes,
        keep_majority,
        merges,
        power_losses,
        operator,
        light_load,
        combined,
        seeds,
        jobs,
        only_power_losses,
        encrypted,
        runbooks,
    } = Arguments::parse();
    let plan = Plan {
        seed,
        length: Duration::from_secs(60 * minutes),
        keep_majority,
        has_merges: merges,
    };
    let operator_plan = OperatorPlan {
        seed,
        length: plan.length,
        load: if light_load { Load::Light } else { Load::Full },
    };

    let seeds = seeds.unwrap_or(if runbooks {
        CombinedPlan::RUNBOOK_SEEDS
    } else {
        1
    });
    let mut combined_plan = CombinedPlan::new(seed..seed.saturating_add(seeds), plan.length);
    combined_plan.jobs = jobs.get();
    combined_plan.has_only_power_losses = only_power_losses;
    combined_plan.is_always_encrypted = encrypted;
    combined_plan.drills_runbooks = runbooks;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let log = |line: &str| println!("{line}");
    let campaign = async {
        anyhow::Ok(match power_losses {
            Some(count) => run_power_losses(&PowerLossPlan { seed, count }, &log)
                .await?
                .to_string(),
            None if combined => {
                let report = run_combined(&combined_plan, log).await;
                anyhow::ensure!(
                    report.has_passed(),
                    "a seed has found a violation\n{report}"
                );
                report.to_string()
            }
            None if operator => run_operator(&operator_plan, &log).await?.to_string(),
            None => run(&plan, &log).await?.to_string(),
        })
    };
    let result = runtime.block_on(async {
        tokio::select! {
            result = campaign => Some(result),
            // Dropping the run stops the servers and unmounts their disks.
            _ = tokio::signal::ctrl_c() => None,
        }
    });
    let Some(result) = result else {
        return Ok(ExitCode::FAILURE);
    };
    match result {
        Ok(report) => {
            println!("{report}");
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            println!("FAILED: {error:#}");
            Ok(ExitCode::FAILURE)
        }
    }
}
