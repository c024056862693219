//! Runs a few seeds of each scenario other than the random faults, and one of each twice.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;

use simulation::{Scenario, first_failure, play};

/// Checks that the seeds pass and reach all `events`, and that the shortest run is deterministic.
fn check(scenario: Scenario, seeds: RangeInclusive<u64>, events: &[&str]) {
    let reports = Mutex::new(BTreeMap::new());
    let collect = |seed, report| drop(reports.lock().unwrap().insert(seed, report));
    if let Some(seed) = first_failure(scenario, seeds, collect) {
        panic!("{}", scenario.command(seed));
    }
    let reports = reports.into_inner().unwrap();
    for event in events {
        let is_reached = reports.values().any(|it| it.reached.contains_key(event));
        assert!(is_reached, "{event}: never in {} seeds", reports.len());
    }
    let (seed, first) = reports.iter().min_by_key(|(_, it)| it.length).unwrap();
    let again = play(scenario, *seed);
    assert!(again == *first, "seed {seed} is not deterministic");
}

#[test]
fn stores_are_added_wiped_moved_and_removed_safely() {
    let events = [
        "address changed",
        "addresses exchanged",
        "conflicting setting rejected",
        "destroyed store rejected",
        "duplicate address rejected",
        "healthy verdict confirmed",
        "risk to a quorum reported",
        "store decommissioned",
        "store joined",
        "store restarted",
    ];
    check(Scenario::Operations, 1..=2, &events);
}

#[test]
fn unsafe_recovery_keeps_the_writes_of_the_survivors() {
    let events = [
        "acknowledged write lost with its stores",
        "acknowledged write survived only in a log",
        "empty region created",
        "log of a fenced replica applied",
        "region rebuilt from a replica",
    ];
    check(Scenario::UnsafeRecovery, 4..=9, &events);
}

#[test]
fn regions_meet_changing_rules_and_survive_their_races() {
    let events = [
        "leader read after a follower read",
        "merge rejected for a lagging learner",
        "merge with a lagging source",
        "preferred voter elected",
        "rules changed",
        "stale read rejected by a lagging replica",
        "stale read rejected during a restore",
        "stores restarted during a merge",
    ];
    check(Scenario::Regions, 1..=7, &events);
}

#[test]
fn ingests_are_ordered_with_writes_under_faults() {
    let events = [
        "SST not staged on a replica",
        "ingest acknowledged",
        "repeated ingest rejected",
    ];
    check(Scenario::Ingest, 1..=4, &events);
}

#[test]
fn watches_rebuild_their_ranges_under_faults() {
    let events = [
        "change delivered",
        "feed broken",
        "replica of a watch compared",
        "slow consumer subscribed",
        "subscription congested",
        "subscription ended by a leader change",
        "subscription ended by a split or a merge",
        "watch reset",
        "watch resumed",
    ];

    check(Scenario::Watch, 1..=8, &events);
}

#[test]
fn store_liveness_costs_no_goodput_while_all_servers_are_slow() {
    let events = [
        "goodput compared on slow servers",
        "leader of hibernated regions crashed",
    ];
    check(Scenario::AllSlow, 1..=3, &events);
}
