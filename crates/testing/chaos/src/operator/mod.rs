//! The operator campaign: a seeded operator changes the membership and the addresses of a cluster
//! under client load. It injects no network or disk faults.
//!
//! 1. A step begins when every server is ready and `tikv-ctl status` exits with code 0. The
//!    operator does not wait for rebalancing, so a premature verdict can cost a quorum.
//! 2. After each step, every kind of client operation must succeed again.
//! 3. After each round, the stores and PD members must match the servers, the client histories must
//!    be consistent, and every acknowledged write of the whole run must be readable.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use test_tools::timestamps::Timestamps;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::ledger::Ledger;
use crate::work::{Load, Workload};
use crate::{PROGRESS_INTERVAL, ROUND, SPLIT_KEYS, in_temporary_directory};

mod deployment;
mod steps;

use deployment::{Deployment, Membership, Server};
use steps::{SERVERS_MIN, Step};

/// Every condition that the operator waits for must hold within this time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two writes of a ledger writer at full load: about 200 MB per hour in all.
const LEDGER_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of a ledger write. It includes the connect, which takes seconds on a busy machine.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(6);
/// A client that fails during a step leaves locks that block the others until they are resolved.
/// This is just above the pause of the slowest transfer, so that the next step need not wait long.
const TRANSACTION_MAX: Duration = Duration::from_secs(7);

/// The parameters of an operator campaign.
#[derive(Clone, Copy, Debug)]
pub struct OperatorPlan {
    /// Selects the steps, their servers and the workload.
    pub seed: u64,
    /// No step starts after this time, provided that every kind of step has run.
    pub length: Duration,
    /// How hard the clients work.
    pub load: Load,
}

/// Statistics of an operator campaign that found no violation.
#[derive(Debug, Default)]
pub struct OperatorReport {
    /// The acknowledged write-once keys that were read back at the end.
    pub writes_verified: u64,
    operations_checked: u64,
    /// For each step, the time from its start until the cluster was healthy and made progress.
    durations: BTreeMap<Step, Vec<Duration>>,
}

impl OperatorReport {
    /// Returns whether every kind of step has run.
    pub fn has_every_step(&self) -> bool {
        self.durations.len() == Step::ALL.len()
    }
}

impl fmt::Display for OperatorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (step, durations) in &self.durations {
            let mut sorted = durations.clone();
            sorted.sort_unstable();
            let count = sorted.len();
            let [median, max] = [count / 2, count - 1].map(|it| sorted[it].as_secs_f64());
            writeln!(
                f,
                "{count:>8}  {step:?}: median {median:.1} s, max {max:.1} s"
            )?;
        }
        writeln!(f, "{:>8}  operations checked", self.operations_checked)?;
        write!(f, "{:>8}  writes read back", self.writes_verified)
    }
}

/// The steps that remain of a shuffled list with every kind of step.
#[derive(Default)]
struct Schedule(Vec<Step>);

impl Schedule {
    fn next(&mut self, servers: usize, rng: &mut StdRng) -> Step {
        loop {
            if let Some(index) = self.0.iter().position(|it| it.is_possible(servers)) {
                return self.0.remove(index);
            }
            self.0 = Step::ALL.to_vec();
            self.0.shuffle(rng);
            // The extra steps come last, and set the size of the cluster for the next list.
            let extra = [Step::Join, Step::Decommission][rng.random_range(0..2)];
            self.0.extend(vec![extra; rng.random_range(0..=2)]);
        }
    }
}

struct Operator<'a> {
    deployment: Deployment,
    plan: OperatorPlan,
    rng: StdRng,
    schedule: Schedule,
    ledger: Arc<Ledger>,
    /// The ledger's writers, and the PD endpoints that they use.
    writers: (JoinSet<()>, Vec<String>),
    timestamps: Arc<Mutex<Timestamps>>,
    report: OperatorReport,
    began: Instant,
    log: &'a dyn Fn(&str),
}

impl Operator<'_> {
    fn log(&self, what: &str) {
        let at = self.began.elapsed().as_secs_f64();
        (self.log)(&format!("{at:>8.1} s  {what}"));
    }

    /// Polls `check` until it succeeds. Fails at the timeout, or if a server exits.
    async fn wait_for<T>(
        &mut self,
        what: &str,
        check: impl AsyncFn(&Deployment) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (began, mut logged) = (Instant::now(), Instant::now());
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.deployment.check_running()?;
            let problem = match check(&self.deployment).await {
                Ok(found) => return Ok(found),
                Err(problem) => problem,
            };
            if began.elapsed() > WAIT_TIMEOUT {
                let status = self.deployment.ctl(&["status"]).await;
                let status = status.unwrap_or_else(|error| format!("{error:#}"));
                bail!("timed out waiting for {what}: {problem:#}\n{status}");
            }
            if logged.elapsed() > PROGRESS_INTERVAL {
                self.log(&format!("  waiting for {what}: {problem:#}"));
                logged = Instant::now();
            }
        }
    }

    async fn wait_until_healthy(&mut self) -> anyhow::Result<()> {
        self.wait_for("a healthy cluster", Deployment::check_healthy)
            .await
    }

    async fn wait_until_converged(&mut self) -> anyhow::Result<Membership> {
        self.wait_for("the membership", Deployment::converged_membership)
            .await
    }

    /// Waits until a new write is acknowledged in each of the ledger's regions.
    async fn wait_for_writes(&mut self) -> anyhow::Result<()> {
        let (ledger, first) = (self.ledger.clone(), self.ledger.next_number());
        self.wait_for("writes", async |_| match ledger.stalled_prefix(first) {
            Some(prefix) => bail!("no write under {prefix:?} is acknowledged"),
            None => Ok(()),
        })
        .await
    }

    /// Waits until every kind of operation has succeeded again.
    async fn wait_for_progress(&mut self, work: &Workload) -> anyhow::Result<()> {
        let before = work.counts();
        self.wait_for_writes().await?;

        let check = async |_: &Deployment| work.check_progress(&before);
        self.wait_for("client progress", check).await
    }

    /// Restarts the ledger's writers if the PD endpoints have changed.
    fn update_writers(&mut self) {
        let endpoints = self.deployment.pd_endpoints();
        if self.writers.1 != endpoints {
            self.writers = (self.ledger.start(&endpoints), endpoints);
        }
    }

    async fn bootstrap(&mut self) -> anyhow::Result<()> {
        for _ in 0..SERVERS_MIN {
            let server = self.deployment.new_server(Vec::new());
            self.deployment.servers.push(server);
        }
        let initial_cluster = self.deployment.pd_addresses();
        for index in 0..SERVERS_MIN {
            let server = &mut self.deployment.servers[index];
            server.discovery_flag = "--initial-cluster";
            server.discovery.clone_from(&initial_cluster);
            self.start(index)?;
        }
        self.deployment.ctl(&["init"]).await?;
        self.wait_until_healthy().await?;
        for key in SPLIT_KEYS {
            let regions = self.deployment.ctl_list(&["regions", "--key", key]).await?;
            let id = regions.first().context("no region")?["id"].to_string();
            let split = ["split-region", &id, key, "--wait", "60s"];
            self.deployment.ctl(&split).await?;
        }
        self.update_writers();
        Ok(())
    }

    fn is_finished(&self) -> bool {
        self.report.has_every_step() && self.began.elapsed() >= self.plan.length
    }

    async fn step(&mut self, step: Step, work: &Workload) -> anyhow::Result<()> {
        let began = Instant::now();
        self.perform(step).await?;
        work.set_pd_endpoints(self.deployment.pd_endpoints());
        self.update_writers();
        self.wait_for_progress(work).await?;
        self.wait_until_healthy().await?;
        work.check_no_violation()?;
        let durations = self.report.durations.entry(step).or_default();
        durations.push(began.elapsed());
        Ok(())
    }

    async fn round(&mut self, number: u32) -> anyhow::Result<()> {
        let endpoints = self.deployment.pd_endpoints();
        let work =
            Workload::new(number, endpoints, self.timestamps.clone()).with_load(self.plan.load);
        let work = Arc::new(work.with_transaction_max(TRANSACTION_MAX));
        // Rounds end by the clock, so they must not draw from the generator of the steps.
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ (u64::from(number) << 32));
        let tasks = work.start(&mut rng).await.context("start clients")?;
        let end = Instant::now() + ROUND;
        // Each step ends with this wait too.
        self.wait_until_healthy().await?;
        while Instant::now() < end && !self.is_finished() {
            let servers = self.deployment.servers.len();
            let step = self.schedule.next(servers, &mut self.rng);
            self.log(&format!("{step:?} with {servers} servers"));
            let performed = self.step(step, &work).await;
            performed.with_context(|| format!("step {step:?}"))?;
        }
        self.wait_until_converged().await?;
        let checked = work.end(tasks).await;
        checked.with_context(|| format!("after round {number}"))?;
        self.report.operations_checked += work.counts().values().map(|it| it.done).sum::<u64>();
        self.report.writes_verified = self.ledger.acknowledged();
        let verified = self.ledger.verify(&self.deployment.pd_endpoints()).await;
        verified.context("read back the acknowledged writes")?;
        self.log(&format!("round {number}: no violation"));
        Ok(())
    }
}

/// Starts a cluster and operates it under client load. `log` receives one line per event.
///
/// # Errors
///
/// Fails on any violation: inconsistent responses, a lost acknowledged write, a failed command, an
/// unexpected server exit, a misconfigured server that is not rejected, or a cluster that does not
/// become healthy. The servers' data and logs are then kept.
pub async fn run_operator(
    plan: &OperatorPlan,
    log: &dyn Fn(&str),
) -> anyhow::Result<OperatorReport> {
    in_temporary_directory(log, async |home| run_in(home.path(), plan, log).await).await
}

async fn run_in(
    home: &Path,
    plan: &OperatorPlan,
    log: &dyn Fn(&str),
) -> anyhow::Result<OperatorReport> {
    let mut operator = Operator {
        deployment: Deployment::new(home),
        plan: *plan,
        rng: StdRng::seed_from_u64(plan.seed),
        schedule: Schedule::default(),
        ledger: Arc::new(Ledger::new(
            LEDGER_PAUSE * plan.load.pause_factor(),
            LEDGER_TIMEOUT,
        )),
        writers: Default::default(),
        timestamps: Arc::default(),
        report: OperatorReport::default(),
        began: Instant::now(),
        log,
    };
    operator.bootstrap().await.context("bootstrap")?;
    let mut number = 0;
    while !operator.is_finished() {
        operator.round(number).await?;
        number += 1;
    }
    // The check fails while a replica is catching up. A mismatch also stays in a server's log.
    let check = async |it: &Deployment| it.ctl(&["consistency-check"]).await;
    operator.wait_for("equal replicas", check).await?;
    operator.wait_until_healthy().await?;
    let servers = &operator.deployment.servers;
    servers.iter().try_for_each(Server::check_log)?;
    Ok(operator.report)
}
