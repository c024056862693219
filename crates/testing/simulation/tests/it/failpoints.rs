//! Mutants: bugs known from similar systems, enabled through fail points. The simulation must
//! detect each one, or a passing run proves nothing. `BUG=raftstore_vote_forgotten` tests only that
//! mutant; several are separated by commas.

use std::panic;
use std::sync::{Arc, Mutex};

use simulation::{Scenario, first_failure};
use test_tools::tier;

/// Maximum number of seeds to run per mutant.
const SEEDS: u64 = 400;

/// The mutants of the gate, which almost any seed detects.
const GATE_MUTANTS: [&str; 4] = [
    "raftstore_lease_without_end",
    "raftstore_log_unsynced",
    "raftstore_reply_before_commit",
    "raftstore_store_failure_ignored",
];

/// The fail point and the description of each mutant that [`Scenario::Faults`] detects.
const FAULT_MUTANTS: [(&str, &str); 31] = [
    (
        "liveness_support_counted_from_response",
        "a store counts liveness support from the response instead of from the request",
    ),
    (
        "kv_locks_left_at_split",
        "a region created by a split lacks the in-memory locks",
    ),
    (
        "kv_locks_left_at_transfer",
        "a leader transfer drops the in-memory locks",
    ),
    (
        "lock_manager_ended_wait_kept",
        "a finished lock wait closes a cycle",
    ),
    (
        "lock_manager_waits_not_resent",
        "stores report lock waits to a former deadlock detector leader",
    ),
    (
        "pd_tso_follows_clock_back",
        "timestamps follow a wall clock that jumps back",
    ),
    (
        "pd_tso_bound_not_loaded",
        "a new PD leader starts from its own clock, not above its predecessor's timestamps",
    ),
    (
        "pd_deposed_leader_allocates_ts",
        "a paused or partitioned PD leader allocates timestamps after it was replaced",
    ),
    (
        "raftstore_read_state_of_another_request",
        "a read index is confirmed by responses to an earlier request",
    ),
    (
        "raftstore_reply_before_commit",
        "a write is acknowledged before a quorum has it",
    ),
    (
        "raftstore_binding_ignored",
        "a follower votes for another peer while its store still supports the leader's store",
    ),
    (
        "raftstore_catch_up_unbounded",
        "a leader sends the whole backlog to a follower that returns",
    ),
    (
        "raftstore_conf_change_unsynced",
        "the first voter of a region forgets its conf changes in a crash and leads alone",
    ),
    (
        "raftstore_partitioned_leader_stays",
        "a partitioned leader keeps its clients waiting",
    ),
    (
        "raftstore_store_failure_ignored",
        "a hibernated region misses the crash of its leader",
    ),
    (
        "raftstore_election_without_backoff",
        "candidates on slow disks abort each other's elections",
    ),
    (
        "raftstore_lease_from_election",
        "a new leader serves reads before it knows the commit index",
    ),
    (
        "raftstore_lease_kept_after_step_down",
        "a leader serves lease reads after it has sent MsgTimeoutNow",
    ),
    (
        "raftstore_lease_without_end",
        "the lease of a partitioned or paused leader never expires",
    ),
    (
        "raftstore_lease_while_splitting",
        "a leader serves lease reads for a range that has been split off and has another leader",
    ),
    (
        "raftstore_log_removed_early",
        "log entries are compacted before their writes are persisted",
    ),
    (
        "raftstore_log_unsynced",
        "log entries are acknowledged before they are persisted",
    ),
    (
        "raftstore_range_not_cleared",
        "applying a snapshot or removing a replica leaves stale data",
    ),
    (
        "raftstore_overlap_unchecked",
        "a replica is created although another region overlaps its range",
    ),
    (
        "raftstore_reads_kept_after_step_down",
        "pending reads never complete when their leader is replaced",
    ),
    (
        "raftstore_snapshot_half_received",
        "a crash between the steps of applying a snapshot goes undetected",
    ),
    (
        "raftstore_vote_forgotten",
        "a vote is sent before it is persisted",
    ),
    (
        "raftstore_votes_after_start",
        "a restarted store votes against a leader whose lease it confirmed before the crash",
    ),
    (
        "server_stale_heartbeat_kept",
        "a store sends a new PD leader the heartbeats of regions that it no longer leads",
    ),
    (
        "storage_lost_lock_unnoticed",
        "a transaction commits after its lock was lost and another transaction wrote the key",
    ),
    (
        "storage_read_skips_max_ts",
        "a transaction commits below a read that has not seen it",
    ),
];

/// The same for region merges and replica reads.
const REGION_MUTANTS: [(&str, &str); 4] = [
    (
        "raftkv_locks_left_at_merge",
        "a merge drops the in-memory locks of its source",
    ),
    (
        "raftstore_follower_read_ignores_locks",
        "a follower read skips the leader's max_ts and memory locks",
    ),
    (
        "raftstore_follower_read_unapplied",
        "a follower serves a read before it has applied the read index",
    ),
    (
        "raftstore_read_index_of_another_request",
        "a follower uses the read index of an earlier request",
    ),
];

const RACE_MUTANTS: [(&str, &str); 8] = [
    (
        "raftstore_lease_ends_in_next_round",
        "a leader that steps down while apply is stuck keeps its lease",
    ),
    (
        "raftkv_safe_ts_ahead_of_apply",
        "a replica uses a safe timestamp before it has applied its index",
    ),
    (
        "raftstore_follower_ahead_of_leader",
        "a follower serves a write that its leader has not applied",
    ),
    (
        "raftstore_merge_forgotten",
        "the source of a merge serves again after a restart",
    ),
    (
        "raftstore_merge_rolled_back_without_proof",
        "a merge is rolled back while its target commits it",
    ),
    (
        "raftstore_merge_source_behind",
        "a target takes over a source that has not applied its whole log",
    ),
    (
        "raftstore_merge_without_learners",
        "a merge starts without waiting for the log of a learner",
    ),
    (
        "raftstore_stale_read_during_restore",
        "a replica keeps its safe timestamp while a snapshot replaces its data",
    ),
];

const INGEST_MUTANTS: [(&str, &str); 2] = [
    (
        "raftstore_ingest_overtakes_writes",
        "an ingest takes effect before the earlier writes of its apply batch",
    ),
    (
        "raftstore_missing_sst_skipped",
        "a replica skips an ingest whose file it lacks",
    ),
];

/// One for each step of a round of resolved timestamps, and for the steps around it.
const WATCH_MUTANTS: [(&str, &str); 9] = [
    (
        "change_feed_interval_includes_delivery",
        "the rounds of a slow consumer starve its new subscriptions",
    ),
    (
        "change_feed_ts_ahead_of_pd",
        "a round starts from a clock instead of a timestamp of PD",
    ),
    (
        "change_feed_max_ts_not_raised",
        "an async commit chooses a timestamp that a round has resolved",
    ),
    (
        "change_feed_memory_locks_ignored",
        "a round passes a commit that has its timestamp, but is not applied",
    ),
    (
        "change_feed_lease_not_confirmed",
        "a deposed leader resolves timestamps at which its successor commits",
    ),
    (
        "change_feed_resolved_ts_overtakes",
        "a resolved timestamp overtakes the commands that were queued before it",
    ),
    (
        "change_feed_tracked_locks_ignored",
        "a resolved timestamp passes a lock",
    ),
    (
        "change_feed_scanned_locks_not_tracked",
        "a resolved timestamp passes a lock that is older than its subscription",
    ),
    (
        "change_feed_gap_log_ignored",
        "a watch misses a range deletion while it is away",
    ),
];

const OPERATIONS_MUTANTS: [(&str, &str); 4] = [
    (
        "pd_destroyed_store_returns",
        "PD treats a destroyed store like one that can still register",
    ),
    (
        "pd_new_address_ignored",
        "PD keeps the old address of a store that has moved",
    ),
    (
        "pd_tombstone_before_empty",
        "a decommissioned store is a tombstone while it has replicas",
    ),
    (
        "server_lagging_replica_unnoticed",
        "the verdict is healthy although a quorum depends on a lagging replica",
    ),
];

const RECOVERY_MUTANTS: [(&str, &str); 4] = [
    (
        "pd_recovery_ignores_log_length",
        "an unsafe recovery continues from a replica with a shorter log",
    ),
    (
        "pd_recovery_leaves_holes",
        "an unsafe recovery creates no region for keys without a replica",
    ),
    (
        "pd_recovery_reuses_ids",
        "PD allocates the ids of recovered regions again",
    ),
    (
        "raftstore_recovery_drops_log_tail",
        "an unsafe recovery drops the entries above a survivor's commit index",
    ),
];

const ALL_SLOW_MUTANTS: [(&str, &str); 1] = [(
    "liveness_stalls_ignored",
    "servers that are all slow replace each other's leaders",
)];

/// Returns each mutant's scenario, fail point and description.
pub(crate) fn mutants() -> impl Iterator<Item = (Scenario, &'static str, &'static str)> {
    let lists = [
        (Scenario::Faults, &FAULT_MUTANTS[..]),
        (Scenario::Faults, &REGION_MUTANTS),
        (Scenario::Regions, &RACE_MUTANTS),
        (Scenario::Ingest, &INGEST_MUTANTS),
        (Scenario::Watch, &WATCH_MUTANTS),
        (Scenario::Operations, &OPERATIONS_MUTANTS),
        (Scenario::UnsafeRecovery, &RECOVERY_MUTANTS),
        (Scenario::AllSlow, &ALL_SLOW_MUTANTS),
    ];
    lists.into_iter().flat_map(|(scenario, list)| {
        list.iter()
            .map(move |(point, what)| (scenario, *point, *what))
    })
}

#[test]
fn simulation_detects_every_mutant() {
    if !fail::has_failpoints() {
        return test_tools::skip::skip(test_tools::skip::Missing::FailPoints);
    }
    let mutant = |name: &str| {
        let found = mutants().find(|(_, point, _)| *point == name);
        found.unwrap_or_else(|| panic!("there is no mutant {name}"))
    };
    let mutants: Vec<_> = match std::env::var("BUG") {
        Ok(names) => names.split(',').map(mutant).collect(),
        Err(_) if tier::is_full() => mutants().collect(),
        Err(_) => GATE_MUTANTS.map(mutant).into(),
    };
    // Keep only the first message of each mutant, out of the dozens of expected panics.
    let (hook, violation) = (panic::take_hook(), Arc::new(Mutex::new(None)));
    let first = violation.clone();
    panic::set_hook(Box::new(move |info| {
        let message = info.payload_as_str().unwrap_or_default().to_owned();
        first.lock().unwrap().get_or_insert(message);
    }));
    let mut missed = Vec::new();
    for (scenario, point, what) in mutants {
        fail::cfg(point, "return").unwrap();
        let found = first_failure(scenario, 1..=SEEDS, |_, _| {});
        fail::remove(point);
        let violation = violation.lock().unwrap().take().unwrap_or_default();
        match found {
            Some(seed) => println!("seed {seed} detects that {what}: {violation:.200}"),
            None => missed.push(what),
        }
    }
    panic::set_hook(hook);
    assert!(missed.is_empty(), "not found in {SEEDS} seeds: {missed:#?}");
}
