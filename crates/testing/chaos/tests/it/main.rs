//! Samples of the campaigns: every fault, a few power losses, every operator step, two minutes of
//! the combined test, and the drills of one runbook.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]

mod apply_backlog;

use std::time::Duration;

use chaos::{
    CombinedPlan, Load, OperatorPlan, Plan, PowerLossPlan, run, run_combined, run_operator,
    run_power_losses,
};

/// Each fault lasts up to 9 s, and two are active at a time.
const LENGTH: Duration = Duration::from_secs(45);

/// This seed and the next pick every operation of a client between them, under API V1 and V2.
/// The first returns to copies, and the second moves to another PD.
const COMBINED_SEED: u64 = 18;

/// It drills the replacement of a lost server, in less than a minute.
const RUNBOOK_SEED: u64 = 6;

fn seed_or(default: u64) -> u64 {
    let parse = |seed: String| seed.parse().expect("CHAOS_SEED is a number");
    std::env::var("CHAOS_SEED").map_or(default, parse)
}

fn seed() -> u64 {
    seed_or(1)
}

#[tokio::test(flavor = "multi_thread")]
async fn power_losses_lose_no_acknowledged_write() {
    let plan = PowerLossPlan {
        seed: seed(),
        count: 10,
    };
    let report = run_power_losses(&plan, &|line| println!("{line}")).await;
    let report = report.unwrap();
    println!("{report}");
    assert!(report.of_one > 0 && report.of_all > 0 && report.while_growing > 0);
    assert!(report.bytes_lost > 0 && report.writes_verified > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_steps_lose_no_acknowledged_write() {
    let plan = OperatorPlan {
        seed: seed(),
        length: Duration::ZERO,
        load: Load::Light,
    };
    let report = run_operator(&plan, &|line| println!("{line}")).await;
    let report = report.unwrap();
    println!("{report}");
    assert!(report.has_every_step() && report.writes_verified > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_agrees_with_the_model_of_all_operations() {
    let first_seed = seed_or(COMBINED_SEED);
    let plan = CombinedPlan::new(first_seed..first_seed + 2, Duration::from_secs(60));

    let report = run_combined(&plan, |line| println!("{line}")).await;
    println!("{report}");

    assert!(report.has_passed());
    assert!(report.exact_checks() > 1_000 && report.overlapped_pairs() > 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn drills_of_a_runbook_agree_with_the_model() {
    let seed = seed_or(RUNBOOK_SEED);
    let mut plan = CombinedPlan::new(seed..seed + 1, Duration::ZERO);
    plan.drills_runbooks = true;

    let report = run_combined(&plan, |line| println!("{line}")).await;
    println!("{report}");

    assert!(report.has_passed());
    assert!(report.exact_checks() > 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_and_the_cluster_recovers() {
    let plan = Plan {
        seed: seed(),
        length: LENGTH,
        keep_majority: false,
        has_merges: false,
    };
    let report = run(&plan, &|line| println!("{line}")).await;
    let report = report.unwrap();
    println!("{report}");
    assert!(report.all_have_happened, "{:?}", report.troubles);
    assert!(report.least_done() > 10, "too few operations succeeded");
}
