//! Runs many seeds, and some of them twice. `SEEDS=5000 cargo test -p simulation` runs the first
//! 5000; `cargo xtask sim --seed 17` prints the event log of one.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod failpoints;
mod properties;
mod scenarios;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;

use simulation::{Scenario, first_failure, play};
use test_tools::tier;

/// A fifth of the time is spent in the allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Events that the seeds must reach: a fault that is never injected tests nothing.
const REACHED: [&str; 56] = [
    "all servers slow",
    "application committed",
    "application crashed",
    "application dropped a commit",
    "application failed to commit",
    "application in doubt",
    "follower read served",
    "replica merged",
    "stale read compared",
    "Raft stream failed",
    "leader crashed on long links",
    "link partitioned for Raft only",
    "consistency checked",
    "disk full",
    "leader crashed on slow disks",
    "log lost",
    "replica diverged",
    "clients started with one voter",
    "first voter crashed after growth",
    "async commit resolved by its secondary locks",
    "client died",
    "committed with async commit",
    "committed with 1PC",
    "counters incremented",
    "deadlock found",
    "deadlock found after its detector moved",
    "disk write failed",
    "everything restarted",
    "former leader partitioned",
    "leader transfer requested",
    "leader elected",
    "lock held to the end",
    "lock resolved",
    "lost lock detected",
    "lists read",
    "locked lists appended to",
    "conf change requested",
    "message duplicated",
    "message lost",
    "operator step received",
    "PD fault injected",
    "PD member replaced",
    "leader paused during read index",
    "region split",
    "request repeated late",
    "safe point moved",
    "snapshot interrupted",
    "snapshot sent",
    "store crashed",
    "store partitioned",
    "store paused",
    "sum checked",
    "transaction kept alive",
    "transfer committed",
    "voter crashed",
    "voter restarted",
];

#[test]
fn clusters_survive_their_faults() {
    let default = tier::sample(20, 500);
    let seeds = std::env::var("SEEDS").map_or(default, |seeds| seeds.parse().unwrap());
    let reached = Mutex::new(BTreeSet::new());
    let failed = first_failure(Scenario::Faults, 1..=seeds, |_, report| {
        reached.lock().unwrap().extend(report.reached.into_keys());
    });
    if let Some(seed) = failed {
        panic!("cargo xtask sim --seed {seed}");
    }
    let reached = reached.into_inner().unwrap();
    for what in REACHED {
        assert!(reached.contains(what), "{what}: never in {seeds} seeds");
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    let reports = Mutex::new(BTreeMap::new());
    let collect = |seed, report| drop(reports.lock().unwrap().insert(seed, report));
    let seeds = 1..=tier::sample(2, 12);
    assert_eq!(first_failure(Scenario::Faults, seeds, collect), None);
    for (seed, first) in reports.into_inner().unwrap() {
        // Use another thread, to show that thread-local randomness does not affect the run.
        let run = || play(Scenario::Faults, seed);
        let again = thread::scope(|scope| scope.spawn(run).join().unwrap());
        assert!(again == first, "seed {seed} is not deterministic");
    }
}
