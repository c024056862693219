//! Crate root: rounds of fault injection, each followed by a full consistency check. The crate must
//! never inspect a server's internals: it sees only what clients and operators see.
#![doc = include_str!("../README.md")]
#![expect(clippy::result_large_err, reason = "`tikv_client` defines the error")]

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use test_tools::timestamps::Timestamps;
use tokio::time::{Instant, interval};

mod accounts;
mod callers;
mod cluster;
mod combined;
mod commit;
mod disk;
mod faults;
mod identity;
mod imports;
mod ledger;
mod links;
mod lists;
mod merges;
mod operator;
mod page_cache;
mod polling;
mod power_losses;
mod registers;
mod slow_disk;
mod twin;
mod work;

use cluster::{Cluster, SERVERS};
pub use combined::{CombinedPlan, CombinedReport, run_combined};
pub use faults::Fault;
use faults::FaultInjector;
pub use operator::{OperatorPlan, OperatorReport, run_operator};
pub use power_losses::{PowerLossPlan, PowerLossReport, run_power_losses};
pub use slow_disk::SlowDisk;
pub use work::Load;
use work::{Count, Kind, Workload};

/// Interval at which the cluster is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long faults are injected before each consistency check.
const ROUND: Duration = Duration::from_secs(30);
/// The cluster must be healthy within this time after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between progress messages while the cluster recovers.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A run lasts until more operations of each kind than this have succeeded. On a busy machine that
/// takes more rounds, and each round adds at least one.
const DONE_MIN: u64 = 10;
/// Split keys, chosen so that transactions span several regions.
const SPLIT_KEYS: [&str; 3] = ["e", "k", "r"];

/// The parameters of a chaos run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Seed for faults and workload. Servers and clients are multi-threaded, so a seed does not
    /// reproduce a run exactly.
    pub seed: u64,
    /// No round starts after this time, provided that every fault has been injected and every kind
    /// of operation has succeeded more than 10 times.
    pub length: Duration,
    /// Inject faults into one server at a time. Otherwise two may be faulty, which loses the
    /// quorum.
    pub keep_majority: bool,
    /// Split and merge regions all the time. The run then fails if no region is merged.
    pub has_merges: bool,
}

/// Statistics of a run that found no violation.
#[derive(Debug, Default)]
pub struct Report {
    /// How often each fault was injected.
    pub troubles: BTreeMap<Fault, u64>,
    /// Whether every fault that this user can inject was injected.
    pub all_have_happened: bool,
    /// Time from the end of each round's last fault until the cluster was healthy, longest first.
    pub recoveries: Vec<Duration>,
    aimed_at_leader: u64,
    counts: BTreeMap<Kind, Count>,
}

impl Report {
    /// Returns the number of successful operations of the least successful kind.
    pub fn least_done(&self) -> u64 {
        let done = self.counts.values().map(|count| count.done);
        done.min().unwrap_or_default()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, count) in &self.troubles {
            writeln!(f, "{count:>8}  a server {}", fault.words())?;
        }
        let aimed = self.aimed_at_leader;
        writeln!(f, "{aimed:>8}  of these targeted the PD leader")?;
        for (kind, count) in &self.counts {
            let Count {
                done,
                failed,
                rejected,
                abandoned,
                reconnected,
                longest_stall,
            } = count;
            writeln!(
                f,
                "{done:>8}  {}; {failed} failed, {rejected} rejected, {abandoned} abandoned, \
                 {reconnected} reconnects; longest stall {:.1} s",
                kind.description(),
                longest_stall.as_secs_f64()
            )?;
        }
        let rounds = self.recoveries.len();
        let median = self.recoveries.get(rounds / 2).copied();
        let longest = self.recoveries.first().copied();
        write!(
            f,
            "{rounds:>8}  rounds; recovery time: median {:.1} s, max {:.1} s",
            median.unwrap_or_default().as_secs_f64(),
            longest.unwrap_or_default().as_secs_f64()
        )
    }
}

/// The state of one cluster across all rounds.
struct Run<'a> {
    cluster: Cluster,
    faults: FaultInjector,
    rng: StdRng,
    timestamps: Arc<Mutex<Timestamps>>,
    report: Report,
    began: Instant,
    log: &'a dyn Fn(&str),
}

impl Run<'_> {
    fn log(&self, what: &str) {
        let at = self.began.elapsed().as_secs_f64();
        (self.log)(&format!("{at:>8.1} s  {what}"));
    }

    async fn round(&mut self, number: u32) -> anyhow::Result<()> {
        let pd_endpoints = self.cluster.pd_endpoints();
        let work = Arc::new(Workload::new(number, pd_endpoints, self.timestamps.clone()));
        let tasks = work.start(&mut self.rng).await?;
        let end = Instant::now() + ROUND;
        let mut ticks = interval(POLL_INTERVAL);
        while Instant::now() < end {
            ticks.tick().await;
            for logged in self.faults.tick(&mut self.cluster).await? {
                self.log(&logged);
            }
            work.check_no_violation()?;
        }
        while !self.faults.heal(&mut self.cluster)? {
            ticks.tick().await;
        }
        let took = self.until_healthy(&work).await?;
        self.report.recoveries.push(took);
        let longest_stall = work
            .counts()
            .get(&Kind::Write)
            .map(|count| count.longest_stall);
        for (kind, count) in work.counts() {
            self.report.counts.entry(kind).or_default().add(count);
        }
        let checked = work.end(tasks).await;
        checked.with_context(|| format!("after round {number}"))?;
        self.log(&format!(
            "round {number}: raw writes stalled for {:.1} s, healthy after {:.1} s, no violation",
            longest_stall.unwrap_or_default().as_secs_f64(),
            took.as_secs_f64()
        ));
        Ok(())
    }

    /// Waits until the cluster is healthy and every kind of operation succeeds again.
    async fn until_healthy(&mut self, work: &Workload) -> anyhow::Result<Duration> {
        let healed = Instant::now();
        let before = work.counts();
        let mut logged = healed;
        let mut ticks = interval(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            let problem = match work.check_progress(&before) {
                Err(idle) => Some(idle.to_string()),
                Ok(()) => self.cluster.problem(SERVERS)?,
            };
            let Some(problem) = problem else {
                return Ok(healed.elapsed());
            };
            ensure!(
                healed.elapsed() < RECOVERY_TIMEOUT,
                "cluster did not recover in time: {problem}"
            );
            if logged.elapsed() > PROGRESS_INTERVAL {
                self.log(&format!("not healthy yet: {problem}"));
                logged = Instant::now();
            }
            // A server whose disk was full may exit only now.
            self.faults.heal(&mut self.cluster)?;
        }
    }
}

/// Starts a cluster and injects faults under client load. `log` receives one line per event.
///
/// # Errors
///
/// Fails on any violation: inconsistent responses, a lost acknowledged write, an unexpected server
/// exit, or a cluster that does not recover. The servers' data and logs are then kept.
pub async fn run(plan: &Plan, log: &dyn Fn(&str)) -> anyhow::Result<Report> {
    in_temporary_directory(log, async |home| run_in(home, plan, log).await).await
}

/// Calls `run` with a new directory, which is removed unless `run` fails.
async fn in_temporary_directory<T>(
    log: &dyn Fn(&str),
    run: impl AsyncFnOnce(&TempDir) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    commit::drop_process_metrics();
    let mut home = TempDir::with_prefix("tikv-chaos-").context("create a directory")?;
    let result = run(&home).await;
    if result.is_err() {
        home.disable_cleanup(true);
        log(&format!("logs and data are in {}", home.path().display()));
    }
    result
}

async fn run_in(home: &TempDir, plan: &Plan, log: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let cluster = Cluster::start(home.path()).await?;
    cluster.split_at(&SPLIT_KEYS)?;
    let at_once = if plan.keep_majority { 1 } else { 2 };
    let mut run = Run {
        faults: FaultInjector::new(rng.random(), at_once),
        cluster,
        rng,
        timestamps: Arc::default(),
        report: Report::default(),
        began: Instant::now(),
        log,
    };
    if run.cluster.servers.iter().any(|it| it.disk.is_none()) {
        run.log("this user may not mount file systems: disk faults are skipped");
        test_tools::skip::skip(test_tools::skip::Missing::Mount);
    }
    let splits = plan
        .has_merges
        .then(|| merges::keep_splitting(&run.cluster, plan.seed));
    if plan.has_merges {
        merges::set_delay(&run.cluster, "2s").await?;
    }
    for number in 0.. {
        let has_seen_all = run.faults.all_have_happened(&run.cluster);
        let has_done_enough = run.report.least_done() > DONE_MIN;
        if run.began.elapsed() >= plan.length && has_seen_all && has_done_enough {
            break;
        }
        run.round(number).await?;
    }
    drop(splits);
    if plan.has_merges {
        merges::set_delay(&run.cluster, "24h").await?;
        let count = merges::count(&mut run.cluster);
        ensure!(count > 0, "no region was merged");
        run.log(&format!("{count} regions were merged"));
    }
    run.cluster.check_consistency().await?;
    run.log("the consistency check found all replicas equal");
    run.cluster.check_no_panics()?;
    let mut report = run.report;
    report.all_have_happened = run.faults.all_have_happened(&run.cluster);
    report.aimed_at_leader = run.faults.aimed_at_leader;
    report.troubles = run.faults.counts;
    report.recoveries.sort_unstable_by(|a, b| b.cmp(a));
    Ok(report)
}
