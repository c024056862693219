//! One simulation run: clients work under fault injection, then all faults are healed and the
//! cluster must recover and pass the checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Stepper};

use crate::client::Client;
use crate::cluster::{Cluster, PHASE_TIMEOUT};
use crate::deadlocks;
use crate::failover;
use crate::faults;
use crate::garbage;
use crate::growth::{self, Start};
use crate::healing;
use crate::long_links;
use crate::merges;
use crate::partitioned_leader;
use crate::pd_client;
use crate::replicas;
use crate::slow_disks;
use crate::stalled_split;
use crate::workloads::Workloads;
use crate::{admin, all_slow, ingest, operations, races, rules, unsafe_recovery, watch};

/// Duration of the fault phase.
const FAULTS: Duration = Duration::from_secs(10);
/// Interval between two comparisons of the replicas.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of clients that hold locks during leader transfers: more than there are locks, so that
/// each lock has a waiter.
const HOLDERS: usize = 8;
/// Duration of the phase with leader transfers and splits but no faults.
const CALM: Duration = Duration::from_secs(2);

/// What happens to the cluster in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Scenario {
    /// Random faults are injected into a fixed set of stores.
    Faults,
    /// An administrator adds, wipes, moves, decommissions and restarts stores.
    Operations,
    /// A majority of the stores is lost, and an unsafe recovery follows.
    UnsafeRecovery,
    /// Placement rules change under faults; then merges and follower reads meet their races.
    Regions,
    /// Clients ingest SSTs under faults.
    Ingest,
    /// Watches follow the clients' changes and range deletions under faults.
    Watch,
    /// All servers are paused in turn, and goodput is compared with and without store liveness.
    AllSlow,
}

impl Scenario {
    /// Returns the command that runs a seed and prints its event log.
    #[must_use]
    pub fn command(self, seed: u64) -> String {
        let variable = match self {
            Scenario::Faults => "",
            Scenario::Operations => "SCENARIO=operations ",
            Scenario::UnsafeRecovery => "SCENARIO=unsafe-recovery ",
            Scenario::Regions => "SCENARIO=regions ",
            Scenario::Ingest => "SCENARIO=ingest ",
            Scenario::Watch => "SCENARIO=watch ",
            Scenario::AllSlow => "SCENARIO=all-slow ",
        };
        format!("{variable}cargo xtask sim --seed {seed}")
    }
}

/// The result of a successful run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// Coverage counters: how often the run reached each event of interest.
    pub reached: BTreeMap<&'static str, u64>,
    /// The event log, including the injected faults.
    pub told: Vec<String>,
    /// Hash of the execution trace. It is equal for all runs of a seed.
    pub trace: u64,
    /// Duration of the run in simulated time.
    pub length: Duration,
}

/// Prints the end of the event log if the run panics.
struct LogOnPanic(Arc<Cluster>);

impl Drop for LogOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let events = self.0.events();
            let last = events.len().saturating_sub(200);
            self.0.log_event("the run fails here".to_owned());
            #[allow(clippy::print_stderr, reason = "shows the events before a failure")]
            for line in &events[last..] {
                eprintln!("{line}");
            }
        }
    }
}

/// Runs a scenario for one seed.
///
/// # Panics
///
/// Panics if a property is violated. The message names the violation, and the seed reproduces it.
#[must_use]
pub fn play(scenario: Scenario, seed: u64) -> Report {
    let stepper = Stepper::new(seed);
    let cluster = Cluster::new(&stepper, scenario);
    let log_on_panic = LogOnPanic(cluster.clone());
    let start = stepper.clock().now();
    stepper.block_on(run(scenario, cluster.clone()));
    let report = Report {
        reached: cluster.reached(),
        told: cluster.events(),
        trace: stepper.trace_hash(),
        length: stepper.clock().now() - start,
    };
    drop(log_on_panic);
    stepper.shutdown();
    // A leaked cluster costs 1 MB and some directories, and one process runs tens of thousands of
    // seeds.
    let holders = Arc::strong_count(&cluster) - 1;
    assert_eq!(holders, 0, "the cluster outlives its run");
    report
}

async fn run(scenario: Scenario, cluster: Arc<Cluster>) {
    let describe = |store_id| admin::describe(store_id, cluster.address(store_id));
    let stores = cluster.stores().into_iter().map(describe);
    let stores = match scenario {
        Scenario::Regions => stores.map(rules::with_zone).collect(),
        _ => stores.collect(),
    };
    cluster.pd.open(stores).await;
    let client = Client { cluster };
    match scenario {
        Scenario::Faults => run_faults(client).await,
        Scenario::Operations => operations::run(client).await,
        Scenario::UnsafeRecovery => unsafe_recovery::run(client).await,
        Scenario::Regions => {
            rules::run(&client).await;
            races::run(&client).await;
        }
        Scenario::Ingest => ingest::run(&client).await,
        Scenario::Watch => watch::run(&client).await,
        Scenario::AllSlow => all_slow::run(&client).await,
    }
}

async fn run_faults(client: Client) {
    let cluster = client.cluster.clone();
    let clock = cluster.runtime.clock.clone();
    match cluster.start {
        Start::GrowingIdle => {
            let failure = "the first region did not grow, or elected no other leader";
            let growth = growth::crash_first_voter(&cluster);
            cluster.in_time(failure, growth).await;
        }
        Start::GrowingUnderFaults => cluster.count("clients started with one voter"),
        Start::ThreeVoters => {}
    }
    let work = Workloads::open(&client).await;
    merges::set_checker(&cluster, cluster.rng.chance(1, 2)).await;
    fault_phase(&client, &work, &clock).await;

    merges::set_checker(&cluster, false).await;
    let check = work.registers.check(&client);
    cluster.in_time("the register check timed out", check).await;
    settle(&client, &clock).await;

    calm(&client, &work, &clock).await;
    let check = work.check_transactions(&client);
    cluster
        .in_time("a transaction check timed out", check)
        .await;
    settle(&client, &clock).await;
    merges::count(&cluster);
    stalled_split::check(&client).await;
    settle(&client, &clock).await;
    partitioned_leader::check(&client).await;
    settle(&client, &clock).await;
    failover::check(&cluster).await;
    let check = deadlocks::check(&client);
    cluster.in_time("the deadlock check timed out", check).await;
    settle(&client, &clock).await;
    pd_client::check_outboxes(&cluster).await;
    slow_disks::check(&cluster).await;
    long_links::check(&cluster).await;
    heal(&client, &clock).await;
}

/// Damages a replica in some runs, and ends with a consistency check of all regions.
async fn heal(client: &Client, clock: &Clock) {
    let cluster = &client.cluster;
    let phase = async {
        if cluster.rng.chance(1, 3) {
            settle(client, clock).await;
            healing::damage_replica(cluster).await;
            settle(client, clock).await;
        }
        healing::check_consistency(cluster).await;
    };
    if cluster
        .runtime
        .timer
        .timeout(2 * PHASE_TIMEOUT, phase)
        .await
        .is_err()
    {
        cluster.log_regions().await;
        panic!("a damaged replica was not replaced, or the consistency check timed out");
    }
}

/// Runs the workloads under fault injection, until the faults are healed and the clients finish.
async fn fault_phase(client: &Client, work: &Arc<Workloads>, clock: &Clock) {
    let (cluster, end) = (&client.cluster, clock.now() + FAULTS);
    let spawner = &cluster.runtime.spawner;
    let mut tasks = vec![spawner.spawn(faults::inject(cluster.clone(), FAULTS))];
    let ticking = clock.clone();
    tasks.extend(work.spawn(client, 1, move || ticking.now() < end));
    cluster.join_tasks(tasks).await;
}

/// Lets clients hold locks during leader transfers and splits.
async fn calm(client: &Client, work: &Arc<Workloads>, clock: &Clock) {
    let (cluster, end) = (&client.cluster, clock.now() + CALM);
    let spawner = &cluster.runtime.spawner;
    let mut tasks = vec![spawner.spawn(faults::move_regions(cluster.clone(), CALM))];
    for _ in 0..HOLDERS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        tasks.push(spawner.spawn(async move {
            while clock.now() < end {
                work.counters.hold(&client).await;
            }
        }));
    }
    cluster.join_tasks(tasks).await;
}

/// Waits until no store is paused and the replicas of every region are equal.
pub(crate) async fn settle(client: &Client, clock: &Clock) {
    let cluster = &client.cluster;
    let deadline = clock.now() + PHASE_TIMEOUT;
    while cluster.is_any_paused() {
        cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
    while let Some(difference) =
        merges::unfinished(cluster).or_else(|| replicas::difference(cluster))
    {
        if clock.now() >= deadline {
            cluster.log_regions().await;
            panic!("{difference}");
        }
        // Each store runs GC on its own, so replicas are equal only once all garbage is gone.
        let gc = garbage::collect(client);
        cluster.in_time("GC timed out", gc).await;
        cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
}
