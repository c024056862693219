//! The binary behind `cargo xtask sim`: runs seeds and prints their coverage counters.
#![allow(clippy::print_stdout, reason = "a command-line tool prints its output")]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};
use parking_lot::Mutex;
use runtime::{Clock, Instant};
use simulation::Scenario;

/// A fifth of the time is spent in the allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Run deterministic simulations of a cluster with faults, one per seed.
#[derive(Parser)]
struct Arguments {
    /// Scenario to run [default: the environment variable SCENARIO, or faults].
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// First seed to run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1)]
    iterations: u64,
}

/// Totals over all runs.
#[derive(Default)]
struct Sum {
    played: u64,
    reached: BTreeMap<&'static str, u64>,
    simulated: Duration,
    last_progress: Option<Instant>,
}

fn main() -> ExitCode {
    let Arguments {
        scenario,
        seed,
        iterations,
    } = Arguments::parse();
    let name = std::env::var("SCENARIO").unwrap_or_else(|_| "faults".to_owned());
    let Some(scenario) = scenario.or(Scenario::from_str(&name, true).ok()) else {
        println!("there is no scenario {name}; --help lists them");
        return ExitCode::FAILURE;
    };
    // In a build with fail points, `FAILPOINTS=NAME=return` enables a mutant.
    let _mutants = fail::FailScenario::setup();
    let clock = Clock::system();
    let start = clock.now();
    let sum = Mutex::new(Sum::default());
    let last = seed.saturating_add(iterations.saturating_sub(1));
    let failed = simulation::first_failure(scenario, seed..=last, |_, report| {
        if iterations == 1 {
            report.told.iter().for_each(|line| println!("{line}"));
        }
        let mut sum = sum.lock();
        sum.played += 1;
        sum.simulated += report.length;
        for (what, times) in report.reached {
            *sum.reached.entry(what).or_default() += times;
        }
        if clock.now() - sum.last_progress.unwrap_or(start) > Duration::from_secs(10) {
            sum.last_progress = Some(clock.now());
            println!("{} of {iterations} seeds", sum.played);
        }
    });
    if let Some(seed) = failed {
        println!("reproduce the failure with: {}", scenario.command(seed));
        return ExitCode::FAILURE;
    }
    let (took, sum) = (clock.now() - start, sum.into_inner());
    println!(
        "{iterations} seeds in {:.1} s, {:.0} simulated seconds per second",
        took.as_secs_f64(),
        sum.simulated.as_secs_f64() / took.as_secs_f64()
    );
    for (what, times) in sum.reached {
        println!("{times:>10}  {what}");
    }
    ExitCode::SUCCESS
}
