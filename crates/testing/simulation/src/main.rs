//! The binary behind `cargo xtask sim`: runs seeds and prints their coverage counters.
#![allow(clippy::print_stdout, reason = "a command-line tool prints its output")]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use parking_lot::Mutex;
use runtime::{Clock, Instant};

/// A fifth of the time is spent in the allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Run deterministic simulations of a cluster with faults, one per seed.
#[derive(Parser)]
struct Arguments {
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
    let Arguments { seed, iterations } = Arguments::parse();
    let clock = Clock::system();
    let start = clock.now();
    let sum = Mutex::new(Sum::default());
    let last = seed.saturating_add(iterations.saturating_sub(1));
    let failed = simulation::first_failure(seed..=last, |_, report| {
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
        println!("reproduce the failure with: cargo xtask sim --seed {seed}");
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
