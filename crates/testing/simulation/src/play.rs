//! One simulation run: clients work under fault injection, then all faults are healed and the
//! cluster must recover and pass the checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runtime::{Clock, Stepper};

use crate::bank::Bank;
use crate::client::Client;
use crate::cluster::{Cluster, STORES};
use crate::counters::Counters;
use crate::deadlocks;
use crate::failover;
use crate::faults;
use crate::flashback;
use crate::garbage;
use crate::growth::{self, Start};
use crate::healing;
use crate::lists::Lists;
use crate::long_links;
use crate::partitioned_leader;
use crate::pd_client;
use crate::registers::Registers;
use crate::replicas;
use crate::slow_disks;
use crate::stalled_split;

/// Duration of the fault phase.
const FAULTS: Duration = Duration::from_secs(10);
/// Timeout of each phase, in simulated time.
const PHASE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two comparisons of the replicas.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BANK_CLIENTS: usize = 3;
const WRITERS: usize = 3;
/// Number of clients that increment counters in pessimistic transactions.
const LOCKERS: usize = 2;
/// Number of clients that append to lists.
const APPENDERS: usize = 2;
/// Number of clients that hold locks during leader transfers: more than there are locks, so that
/// each lock has a waiter.
const HOLDERS: usize = 8;
/// Duration of the phase with leader transfers and splits but no faults.
const CALM: Duration = Duration::from_secs(2);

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

/// Runs the simulation for one seed.
///
/// # Panics
///
/// Panics if a property is violated. The message names the violation, and the seed reproduces it.
#[must_use]
pub fn play(seed: u64) -> Report {
    let stepper = Stepper::new(seed);
    let cluster = Cluster::new(&stepper);
    let log_on_panic = LogOnPanic(cluster.clone());
    let start = stepper.clock().now();
    stepper.block_on(run(cluster.clone(), stepper.clock()));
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

/// The workloads and their histories.
#[derive(Default)]
struct Workloads {
    bank: Bank,
    registers: Registers,
    counters: Counters,
    lists: Lists,
}

async fn run(cluster: Arc<Cluster>, clock: Clock) {
    let client = Client {
        cluster: cluster.clone(),
    };
    cluster.pd.open(STORES).await;
    let timer = &cluster.runtime.timer;
    match cluster.start {
        Start::GrowingIdle => {
            let grown = timer
                .timeout(PHASE_TIMEOUT, growth::crash_first_voter(&cluster))
                .await;
            if grown.is_err() {
                cluster.log_regions().await;
            }
            grown.expect("the first region did not grow, or elected no other leader");
        }
        Start::GrowingUnderFaults => cluster.count("clients started with one voter"),
        Start::ThreeVoters => {}
    }
    let work = Arc::new(Workloads::default());
    work.bank.open(&client).await;
    work.counters.open(&client).await;
    work.lists.open(&client).await;
    let all = timer
        .timeout(PHASE_TIMEOUT, fault_phase(&client, &work, &clock))
        .await;
    if all.is_err() {
        cluster.log_regions().await;
    }
    all.expect("clients did not finish after the faults were healed");
    let checked = timer
        .timeout(PHASE_TIMEOUT, work.registers.check(&client))
        .await;
    checked.expect("register check timed out after the faults were healed");
    settle(&client, &clock).await;
    let calm = timer
        .timeout(PHASE_TIMEOUT, calm(&client, &work, &clock))
        .await;
    calm.expect("clients did not finish in the fault-free phase");
    let checks = async {
        work.bank.check(&client).await;
        work.counters.check(&client).await;
        work.lists.check(&client).await;
    };
    let checked = timer.timeout(PHASE_TIMEOUT, checks).await;
    checked.expect("transaction checks timed out after the faults were healed");
    settle(&client, &clock).await;
    stalled_split::check(&client).await;
    settle(&client, &clock).await;
    partitioned_leader::check(&client).await;
    settle(&client, &clock).await;
    failover::check(&cluster).await;
    let checked = timer
        .timeout(PHASE_TIMEOUT, deadlocks::check(&client))
        .await;
    checked.expect("deadlock check timed out after the detector moved");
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
    for _ in 0..BANK_CLIENTS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        tasks.push(spawner.spawn(async move {
            while clock.now() < end {
                client.pause(100).await;
                match client.cluster.rng.chance(1, 4) || client.only_reads() {
                    true => work.bank.audit(&client).await,
                    false => work.bank.transfer(&client).await,
                }
            }
        }));
    }
    for _ in 0..WRITERS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        let visitors = spawner.clone();
        tasks.push(spawner.spawn(async move {
            while clock.now() < end {
                client.pause(50).await;
                let (client, work) = (client.clone(), work.clone());
                // Use a task per request, so that an unresponsive store does not block later
                // requests.
                drop(visitors.spawn(async move {
                    match client.cluster.rng.chance(1, 2) || client.only_reads() {
                        true => work.registers.get(&client).await,
                        false => work.registers.put(&client).await,
                    }
                }));
            }
        }));
    }
    for _ in 0..LOCKERS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        tasks.push(spawner.spawn(async move {
            while clock.now() < end {
                client.pause(100).await;
                if !client.only_reads() {
                    work.counters.increment(&client).await;
                }
            }
        }));
    }
    for _ in 0..APPENDERS {
        let (client, work, clock) = (client.clone(), work.clone(), clock.clone());
        tasks.push(spawner.spawn(async move {
            while clock.now() < end {
                client.pause(100).await;
                match client.cluster.rng.chance(1, 3) {
                    _ if client.only_reads() => {}
                    true => work.lists.append_locked(&client).await,
                    false => work.lists.append(&client).await,
                }
            }
        }));
    }
    let (writer, ticking) = (client.clone(), clock.clone());
    tasks.push(spawner.spawn(async move {
        while ticking.now() < end {
            writer.pause(300).await;
            if !writer.only_reads() {
                flashback::write(&writer).await;
            }
        }
    }));
    let (setter, ticking) = (client.clone(), clock.clone());
    tasks.push(spawner.spawn(async move {
        while ticking.now() < end {
            setter.pause(3_000).await;
            flashback::restore(&setter).await;
        }
    }));
    let (collector, clock) = (client.clone(), clock.clone());
    tasks.push(spawner.spawn(async move {
        while clock.now() < end {
            collector.pause(1_000).await;
            garbage::collect(&collector).await;
        }
    }));
    for ended in join_all(tasks).await {
        ended.expect("a simulation task failed");
    }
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
    for ended in join_all(tasks).await {
        ended.expect("a simulation task failed");
    }
}

/// Waits until no store is paused and the replicas of every region are equal.
async fn settle(client: &Client, clock: &Clock) {
    let cluster = &client.cluster;
    let deadline = clock.now() + PHASE_TIMEOUT;
    while cluster.is_any_paused() {
        cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
    while let Some(difference) = replicas::difference(cluster) {
        if clock.now() >= deadline {
            cluster.log_regions().await;
            panic!("{difference}");
        }
        // Each store runs GC on its own, so replicas are equal only once all garbage is gone.
        let collected = cluster
            .runtime
            .timer
            .timeout(PHASE_TIMEOUT, garbage::collect(client));
        collected
            .await
            .expect("GC timed out after the faults were healed");
        cluster.runtime.timer.sleep(POLL_INTERVAL).await;
    }
}
