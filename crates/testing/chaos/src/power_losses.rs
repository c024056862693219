//! The power loss campaign: clusters grow from one server to three and lose power under load.
//!
//! Each cluster goes through these steps:
//!
//! 1. It grows, in one of two ways that alternate. Either power fails at random moments while the
//!    servers join under load, or the cluster grows while idle and the first server then loses all
//!    unsynced writes, which hold the conf changes unless their apply was synced.
//! 2. One server or all servers lose power at random moments, also during recovery, splits and
//!    SST ingests. A server is only ever started again with its first command line.
//! 3. The cluster must become healthy. Every acknowledged write of the [`Ledger`] is read with each
//!    store as the leader, and the checks of the [`Workload`] run.

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::{Cluster, Rig, SERVERS};
use crate::imports::Imports;
use crate::ledger::Ledger;
use crate::polling::{pause, retry};
use crate::work::Workload;
use crate::{POLL_INTERVAL, RECOVERY_TIMEOUT, SPLIT_KEYS, in_temporary_directory};

/// Small memtables make WAL switches frequent.
const CONFIG: &str = "[rocksdb.defaultcf]\nwrite-buffer-size = \"256KiB\"\n";
/// The most power losses of one cluster.
const LOSSES_PER_CLUSTER: u64 = 20;
/// Power losses after each server has started to join.
const LOSSES_PER_JOIN: usize = 2;
/// Time from a join, or from the first writes after a restart, to the next power loss.
const UPTIME_MS: Range<u64> = 0..1_200;
/// From an immediate restart to one after the other servers have elected new leaders.
const DOWNTIME_MS: Range<u64> = 0..1_000;
/// Time between two attempts to transfer leaders.
const TRANSFER_MS: Range<u64> = 100..200;
/// Ledger writes that show that the cluster serves again.
const PROGRESS_WRITES: u64 = 20;

/// The parameters of a power loss campaign.
#[derive(Clone, Copy, Debug)]
pub struct PowerLossPlan {
    /// Seed for the moments, the servers and the writes that are lost.
    pub seed: u64,
    /// The least number of power losses. A loss of all servers counts as one.
    pub count: u64,
}

/// Statistics of a power loss campaign that found no violation.
#[derive(Debug, Default)]
pub struct PowerLossReport {
    /// Power losses of one server while others kept running.
    pub of_one: u64,
    /// Power losses of all servers at once.
    pub of_all: u64,
    /// How many of these were injected while the cluster grew.
    pub while_growing: u64,
    /// Unsynced bytes that were dropped or torn.
    pub bytes_lost: u64,
    /// Acknowledged writes that were read back from each of the three replicas.
    pub writes_verified: u64,
    /// Successful imports that were read back from each of the three replicas.
    pub imports_verified: u64,
    /// Successful operations of the register, list, bank and timestamp workloads.
    pub operations_checked: u64,
}

impl PowerLossReport {
    fn losses(&self) -> u64 {
        self.of_one + self.of_all
    }
}

impl fmt::Display for PowerLossReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = [
            (self.of_one, "power losses of one server"),
            (self.of_all, "power losses of all servers"),
            (self.while_growing, "of these while the cluster grew"),
            (
                self.bytes_lost >> 10,
                "KiB of unsynced writes dropped or torn",
            ),
            (
                self.writes_verified,
                "acknowledged writes found on all three replicas",
            ),
            (self.imports_verified, "imports found on all three replicas"),
            (self.operations_checked, "other operations checked"),
        ];
        let rows = rows.map(|(count, what)| format!("{count:>8}  {what}"));
        f.write_str(&rows.join("\n"))
    }
}

/// Injects power losses into real servers under client load. `log` receives one line per event.
///
/// # Errors
///
/// Fails if an acknowledged write is lost, if responses are inconsistent, if a server exits or does
/// not start, or if the cluster does not recover. The servers' data and logs are then kept.
pub async fn run_power_losses(
    plan: &PowerLossPlan,
    log: &dyn Fn(&str),
) -> anyhow::Result<PowerLossReport> {
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let mut report = PowerLossReport::default();
    // At least two clusters, for the two ways to grow.
    let clusters = plan.count.div_ceil(LOSSES_PER_CLUSTER).max(2);
    for number in 1..=clusters {
        log(&format!("cluster {number} of {clusters}"));
        let growth = [Growth::UnderLoad, Growth::Idle][number as usize % 2];
        let target = plan.count * number / clusters;
        in_temporary_directory(log, async |home| {
            let trial = Trial::start(home.path(), &mut rng, &mut report, log).await?;
            trial.run(home.path(), growth, target).await
        })
        .await?;
    }
    Ok(report)
}

#[derive(Clone, Copy)]
enum Growth {
    Idle,
    UnderLoad,
}

/// One cluster, from its first server to the final check.
struct Trial<'a> {
    cluster: Cluster,
    ledger: Arc<Ledger>,
    imports: Imports,
    writers: JoinSet<()>,
    rng: &'a mut StdRng,
    report: &'a mut PowerLossReport,
    log: &'a dyn Fn(&str),
}

impl<'a> Trial<'a> {
    async fn start(
        home: &Path,
        rng: &'a mut StdRng,
        report: &'a mut PowerLossReport,
        log: &'a dyn Fn(&str),
    ) -> anyhow::Result<Trial<'a>> {
        let mut cluster = Cluster::empty(home, CONFIG)?;
        cluster.grow_to(1, Rig::Plain).await?;
        cluster.split_at(&SPLIT_KEYS)?;
        Ok(Trial {
            cluster,
            ledger: Arc::default(),
            imports: Imports::default(),
            writers: JoinSet::new(),
            rng,
            report,
            log,
        })
    }

    /// Injects power losses until the campaign has had `target` of them.
    async fn run(mut self, home: &Path, growth: Growth, target: u64) -> anyhow::Result<()> {
        let before = self.report.losses();
        match growth {
            Growth::Idle => self.grow_idle().await?,
            Growth::UnderLoad => self.grow_under_load().await?,
        }
        self.report.while_growing += self.report.losses() - before;
        self.until_healthy().await?;

        let work = Arc::new(Workload::new(
            0,
            self.cluster.pd_endpoints(),
            Arc::default(),
        ));
        let tasks = work.start(self.rng).await?;
        self.imports
            .start((&self.cluster, home), &mut self.writers)?;
        self.until_imported().await?;
        while self.report.losses() < target {
            // One in five hits a cluster that may still be recovering.
            if self.rng.random_ratio(4, 5) {
                self.until_writes_succeed().await?;
            }
            self.wait(UPTIME_MS).await;
            if self.rng.random_ratio(1, 5) {
                self.request_split();
            }
            self.lose_power().await?;
            work.check_no_violation()?;
        }
        self.until_healthy().await?;
        self.until_imported().await?;
        self.writers.shutdown().await;
        work.end(tasks).await?;
        self.report.operations_checked += work.counts().values().map(|it| it.done).sum::<u64>();
        self.verify_every_replica().await?;
        self.cluster.check_consistency().await
    }

    async fn grow_idle(&mut self) -> anyhow::Result<()> {
        self.cluster.grow_to(SERVERS, Rig::Plain).await?;
        let first = &mut self.cluster.servers[0];
        first.process().kill()?;
        let lost = first.page_cache.lose_everything(self.rng)?;
        self.record(&[0], lost);
        self.writers = self.ledger.start(&self.cluster.pd_endpoints()[1..]);
        self.until_written().await?;
        self.cluster.restart(0)
    }

    async fn grow_under_load(&mut self) -> anyhow::Result<()> {
        self.writers = self.ledger.start(&self.cluster.pd_endpoints());
        self.until_writes_succeed().await?;
        self.lose_power().await?;
        while self.cluster.servers.len() < SERVERS {
            self.until_writes_succeed().await?;
            self.cluster.add_server(Rig::Plain).await?;
            for _ in 0..LOSSES_PER_JOIN {
                self.wait(UPTIME_MS).await;
                self.lose_power().await?;
            }
        }
        Ok(())
    }

    /// Powers one server or all of them off, and on again.
    async fn lose_power(&mut self) -> anyhow::Result<()> {
        self.cluster.check_running()?;
        let servers = self.cluster.servers.len();
        let victims = match self.rng.random_ratio(1, 3) {
            true => (0..servers).collect(),
            false => vec![self.rng.random_range(0..servers)],
        };
        let lost = self.cluster.power_off(&victims, self.rng)?;
        self.record(&victims, lost);
        if victims.len() < servers {
            self.wait(DOWNTIME_MS).await;
        }
        victims.iter().try_for_each(|it| self.cluster.restart(*it))
    }

    fn record(&mut self, victims: &[usize], lost: u64) {
        let servers = self.cluster.servers.len();
        match victims.len() == servers {
            true => self.report.of_all += 1,
            false => self.report.of_one += 1,
        }
        self.report.bytes_lost += lost;
        (self.log)(&format!(
            "power loss {}: servers {victims:?} of {servers}, {lost} unsynced bytes lost",
            self.report.losses()
        ));
    }

    /// Asks for a split that the next power loss may interrupt. PD may be down, so it may fail.
    fn request_split(&mut self) {
        let key = char::from(self.rng.random_range(b'b'..=b'y')).to_string();
        let regions = self
            .cluster
            .ctl_list(&["--timeout", "1s", "regions", "--key", &key]);
        if let Some(region) = regions.unwrap_or_default().first() {
            let id = region["id"].to_string();
            let _ =
                self.cluster
                    .ctl(&["--timeout", "1s", "split-region", &id, &key, "--wait", "0s"]);
        }
    }

    async fn wait(&mut self, millis: Range<u64>) {
        pause(Duration::from_millis(self.rng.random_range(millis))).await;
    }

    async fn until_written(&self) -> anyhow::Result<()> {
        let wanted = self.ledger.acknowledged() + PROGRESS_WRITES;

        let check = async || {
            ensure!(self.ledger.acknowledged() >= wanted, "no write succeeds");
            Ok(())
        };
        let written = retry(RECOVERY_TIMEOUT, POLL_INTERVAL, check).await;
        written.with_context(|| format!("{:?}", self.cluster.problem(self.cluster.servers.len())))
    }

    async fn until_imported(&mut self) -> anyhow::Result<()> {
        let before = self.imports.succeeded();

        let check = async || {
            ensure!(self.imports.succeeded() > before, "no import succeeds");
            Ok(())
        };
        retry(RECOVERY_TIMEOUT, POLL_INTERVAL, check).await
    }

    /// Waits for new acknowledged writes. A server that has exited is the better explanation of a
    /// failure.
    async fn until_writes_succeed(&mut self) -> anyhow::Result<()> {
        let written = self.until_written().await;
        self.cluster.check_running().and(written)
    }

    async fn until_healthy(&mut self) -> anyhow::Result<()> {
        self.until_writes_succeed().await?;
        let ready = self.cluster.until_ready().await;
        self.cluster.check_running().and(ready)
    }

    /// Only a leader serves reads, so each store in turn gets the leaders of all regions.
    async fn verify_every_replica(&mut self) -> anyhow::Result<()> {
        let no_balancing = json!({ "leader-schedule-limit": 0 });
        self.cluster.configure_pd(&no_balancing).await?;

        for store in self.cluster.ctl_list(&["store"])? {
            let store = store["id"].to_string();
            let deadline = Instant::now() + RECOVERY_TIMEOUT;
            while let others @ [_, ..] = self.led_elsewhere(&store)?.as_slice() {
                ensure!(
                    Instant::now() < deadline,
                    "store {store} cannot lead regions {others:?}"
                );
                for region in others {
                    // A transfer that fails is repeated.
                    self.cluster
                        .ctl(&["transfer-leader", region, &store, "--wait", "0s"])?;
                }
                self.wait(TRANSFER_MS).await;
            }
            let verified = self.ledger.verify(&self.cluster.pd_endpoints()).await;
            let verified = verified.and_then(|()| self.imports.verify(&self.cluster));
            verified.with_context(|| format!("with store {store} as the leader"))?;
        }
        self.report.writes_verified += self.ledger.acknowledged();
        self.report.imports_verified += self.imports.succeeded();
        self.cluster.check_running()
    }

    /// Returns the ids of the regions whose leader is not on `store`.
    fn led_elsewhere(&self, store: &str) -> anyhow::Result<Vec<String>> {
        let regions = self.cluster.ctl_list(&["regions"])?;
        let others = regions
            .iter()
            .filter(|it| it["leader-store"].as_u64() != store.parse().ok());
        Ok(others.map(|region| region["id"].to_string()).collect())
    }
}
