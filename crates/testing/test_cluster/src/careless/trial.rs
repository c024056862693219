//! Runs careless clients against three small servers, beside a well-behaved client.
//!
//! Each server has 512 MiB. A memory cgroup enforces that limit if this process may create one.
//! With or without it, the trial checks the peak of each server's anonymous memory, which leaves
//! out the mapped code of a debug build.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use tokio::task::spawn_blocking;

use super::bystander::{self, Bystander};
use super::{Case, Outcome, Target};
use crate::{Cluster, MemoryCgroup, PeakMemory, TikvServer};

const SERVERS: usize = 3;
const MEMORY_LIMIT_MIB: u64 = 512;
const TIMESTAMP_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a server logs when its PD stops serving and loads its state again.
const PD_RESTART: &str = "restarting PD";

/// What the careless clients, the servers and the bystander have seen. It prints as its figures.
#[derive(Debug)]
pub struct Trial {
    cases: Vec<CaseResult>,
    servers: Vec<ServerResult>,
    pd_restarts: usize,
    bystander: bystander::Report,
    /// Why no cgroup has enforced the memory limit.
    cgroup_error: Option<anyhow::Error>,
}

#[derive(Debug)]
struct CaseResult {
    case: Case,
    size: usize,
    outcome: anyhow::Result<Outcome>,
}

#[derive(Debug)]
struct ServerResult {
    peak_mib: u64,
    health: anyhow::Result<()>,
}

impl Trial {
    /// Starts the servers, and runs the cases at once, each with its size.
    ///
    /// # Errors
    ///
    /// Fails if the trial could not begin. What goes wrong later is one of its
    /// [`problems`](Self::problems).
    pub async fn run(cases: &[(Case, usize)]) -> anyhow::Result<Trial> {
        let created: anyhow::Result<Vec<MemoryCgroup>> = (0..SERVERS)
            .map(|_| MemoryCgroup::create(MEMORY_LIMIT_MIB << 20))
            .collect();
        let (cgroups, cgroup_error) = match created {
            Ok(cgroups) => (cgroups, None),
            Err(error) => (Vec::new(), Some(error)),
        };

        // The cluster is dropped before the cgroups, which can be removed only when they are empty.
        let mut cluster = start_cluster(&cgroups).await?;
        let pids = cluster.servers.iter().map(TikvServer::pid);
        let peaks = Vec::from_iter(pids.map(PeakMemory::watch));

        // The PD leader's server takes the HTTP requests too, which is the worst case for its
        // memory.
        let pd_leader = cluster.pd_leader().await?;
        let target = Target::of(&cluster.servers[pd_leader]);
        let restarts_at_start = count_pd_restarts(&cluster);

        let api = target.api.context("the server has no HTTP API")?;
        let bystander = Bystander::start(cluster.pd_endpoints().join(","), api).await?;

        for &(case, size) in cases {
            let prepared = case.prepare(&target, size).await;
            prepared.with_context(|| format!("prepare {case:?}"))?;
        }

        let target = Arc::new(target);
        let run_case = async |&(case, size): &(Case, usize)| CaseResult {
            case,
            size,
            outcome: run_on_own_thread(case, Arc::clone(&target), size).await,
        };
        let cases = join_all(cases.iter().map(run_case)).await;
        let bystander = bystander.stop().await?;

        let mut servers = Vec::new();
        for (server, peak) in cluster.servers.iter_mut().zip(&peaks) {
            servers.push(ServerResult {
                peak_mib: peak.bytes() >> 20,
                health: server.check_healthy(),
            });
        }

        Ok(Trial {
            cases,
            servers,
            pd_restarts: count_pd_restarts(&cluster) - restarts_at_start,
            bystander,
            cgroup_error,
        })
    }

    /// Returns the goals that the cluster has missed.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();

        for result in &self.cases {
            if let Err(error) = &result.outcome {
                problems.push(format!("{:?} has failed: {error:#}", result.case));
            }
        }

        if self.pd_restarts > 0 {
            problems.push(format!("PD has restarted {} times", self.pd_restarts));
        }

        for (kind, requests) in self.bystander.kinds() {
            if let Some(error) = requests.errors.first() {
                problems.push(format!("{kind} of the bystander have failed: {error}"));
            }
        }

        let timestamp_wait = self.bystander.timestamps.longest_wait;
        if timestamp_wait > TIMESTAMP_WAIT_MAX {
            problems.push(format!("a timestamp has taken {timestamp_wait:?}"));
        }

        for (index, server) in self.servers.iter().enumerate() {
            if server.peak_mib >= MEMORY_LIMIT_MIB {
                problems.push(format!("server {index} has taken {} MiB", server.peak_mib));
            }
            if let Err(error) = &server.health {
                problems.push(format!("server {index}: {error:#}"));
            }
        }
        problems
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.cgroup_error {
            writeln!(f, "the memory limit is measured, not enforced: {error:#}")?;
        }

        for result in &self.cases {
            write!(f, "{:?} of size {}: ", result.case, result.size)?;

            match &result.outcome {
                Ok(outcome) => writeln!(f, "{outcome}")?,
                Err(_) => writeln!(f, "failed")?,
            }
        }

        for (kind, requests) in self.bystander.kinds() {
            writeln!(
                f,
                "{kind}: {} rounds, {} errors, longest wait {:.0?}",
                requests.count,
                requests.errors.len(),
                requests.longest_wait
            )?;
        }

        let peaks = Vec::from_iter(self.servers.iter().map(|server| server.peak_mib));
        writeln!(f, "peak memory of each server in MiB: {peaks:?}")?;
        write!(f, "restarts of PD: {}", self.pd_restarts)
    }
}

/// A case blocks its thread while it encodes a large message, which must not hold up the others.
async fn run_on_own_thread(
    case: Case,
    target: Arc<Target>,
    size: usize,
) -> anyhow::Result<Outcome> {
    let thread = spawn_blocking(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;

        runtime.block_on(case.run(&target, size))
    });

    thread.await?
}

/// Starts three servers, each in one of `cgroups` if there are any.
async fn start_cluster(cgroups: &[MemoryCgroup]) -> anyhow::Result<Cluster> {
    let config = format!("memory-usage-limit = '{MEMORY_LIMIT_MIB}MiB'");
    let unused_cgroups = RefCell::new(cgroups.iter());

    let next_server = || {
        let builder = TikvServer::builder().with_api().config(&config);

        match unused_cgroups.borrow_mut().next() {
            Some(cgroup) => cgroup.confine(builder),
            None => builder,
        }
    };
    Cluster::start_from(next_server).await
}

fn count_pd_restarts(cluster: &Cluster) -> usize {
    let logs = cluster.servers.iter().map(TikvServer::log);

    logs.map(|log| log.matches(PD_RESTART).count()).sum()
}
