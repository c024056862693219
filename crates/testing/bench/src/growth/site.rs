//! The servers of one measurement, and what a job costs them and `tikv-ctl`.

use std::time::{Duration, Instant};

use client::Client;
use tempfile::TempDir;
use test_cluster::careless::{Outcome, Target};
use test_cluster::{Cluster, PeakMemory, TikvServer, anonymous_bytes};

use super::jobs::Job;
use super::verdict::Cost;
use crate::procfs;
use crate::target::{create_certificates, with_tls};

/// The limit is fixed, so that caches and quotas do not depend on the machine.
const CONFIG: &str = "memory-usage-limit = '2GiB'\nlog-backup.max-flush-interval = '500ms'";
const API_V2: &str = "storage.api-version = 2\nstorage.enable-ttl = true";

/// The resolution of a process's CPU time.
const TICK_SECONDS: f64 = 0.01;
/// With fewer ticks, their rounding alone could change a ratio by more than a quarter.
const TICKS_MIN: f64 = 4.0;
/// The allocator's arenas, thread stacks and the first memtable blocks vary by about this much.
const MEMORY_NOISE_MIB: f64 = 4.0;
const MIB: f64 = (1 << 20) as f64;

/// The servers that a job needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Servers {
    One,
    OneWithKeyspaces,
    OneWithTls,
    /// The job is about what PD replicates.
    Three,
}

/// What one job has cost.
#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) cpu_seconds: Cost,
    pub(super) memory_mib: Cost,
    outcome: Outcome,
}

impl Measurement {
    pub(super) fn summary(&self) -> String {
        let cpu_seconds = self.cpu_seconds.value;
        let memory_mib = self.memory_mib.value;

        format!(
            "{cpu_seconds:.2} s of CPU, {memory_mib:.0} MiB, {}",
            self.outcome
        )
    }

    pub(super) fn is_rejected(&self) -> bool {
        matches!(self.outcome, Outcome::Rejected(_))
    }
}

/// Running servers. Dropping it kills them.
pub(super) struct Site {
    pub(super) target: Target,
    pub(super) servers: Vec<TikvServer>,
    /// Has the certificates, and the files of a job.
    directory: TempDir,
}

impl Site {
    pub(super) async fn start(kind: Servers) -> anyhow::Result<Site> {
        let directory = TempDir::with_prefix("bench-growth-")?;
        let builder = || TikvServer::builder().with_api().config(CONFIG);

        let mut pd_leader = 0;
        let servers = match kind {
            Servers::One => vec![builder().start().await?],
            Servers::OneWithKeyspaces => vec![builder().config(API_V2).start().await?],
            Servers::OneWithTls => {
                create_certificates(directory.path())?;
                vec![with_tls(builder(), directory.path())?.start().await?]
            }
            Servers::Three => {
                let cluster = Cluster::start_from(builder).await?;
                pd_leader = cluster.pd_leader().await?;
                cluster.servers
            }
        };

        Ok(Site {
            target: Target::of(&servers[pd_leader]),
            servers,
            directory,
        })
    }

    pub(super) async fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::connect(&self.target.pd.to_string()).await?)
    }

    /// Returns the path of a file that is removed with the servers.
    pub(super) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Measures the CPU time of the job, and the peak memory of the job and of its preparation.
    ///
    /// The memory cannot leave the preparation out, because the job reuses what that has freed.
    pub(super) async fn measure(
        mut self,
        job: Job,
        size: usize,
        idle_window: Duration,
    ) -> anyhow::Result<Measurement> {
        let pids = Vec::from_iter(self.servers.iter().map(TikvServer::pid));
        let process_count = pids.len() as f64;

        // The first window lets the work of the start end.
        idle_cpu_share(&pids, idle_window).await?;
        let idle_share = idle_cpu_share(&pids, idle_window).await?;

        let mut idle_bytes = 0;
        for &pid in &pids {
            idle_bytes += anonymous_bytes(pid)?;
        }
        let peaks = Vec::from_iter(pids.iter().copied().map(PeakMemory::watch));

        job.prepare(&self, size).await?;
        procfs::until_compactions_end(&pids)?;
        self.target.take_ctl_peak_bytes();

        let cpu_before = cpu_time_with_ctl(&pids)?;
        let started_at = Instant::now();
        let outcome = job.run(&self, size).await?;
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu_seconds = (cpu_time_with_ctl(&pids)? - cpu_before).as_secs_f64();

        for server in &mut self.servers {
            server.check_healthy()?;
        }

        // The idle share is known to one tick for each process, and that error grows with the time.
        let idle_windows = seconds / idle_window.as_secs_f64();
        let cpu_noise = process_count * TICK_SECONDS * (TICKS_MIN + idle_windows);

        let peak_bytes: u64 = peaks.iter().map(PeakMemory::bytes).sum();
        let job_bytes = peak_bytes.saturating_sub(idle_bytes) + self.target.take_ctl_peak_bytes();

        Ok(Measurement {
            cpu_seconds: Cost {
                value: (cpu_seconds - idle_share * seconds).max(0.0),
                noise_floor: cpu_noise,
            },
            memory_mib: Cost {
                value: job_bytes as f64 / MIB,
                noise_floor: process_count * MEMORY_NOISE_MIB,
            },
            outcome,
        })
    }
}

/// Returns the CPU seconds that idle processes use in a second.
async fn idle_cpu_share(pids: &[u32], window: Duration) -> anyhow::Result<f64> {
    let before = procfs::total_cpu_time(pids)?;
    tokio::time::sleep(window).await;
    let used = procfs::total_cpu_time(pids)? - before;

    Ok(used.div_duration_f64(window))
}

/// The only children that end during a job are runs of `tikv-ctl`.
fn cpu_time_with_ctl(pids: &[u32]) -> anyhow::Result<Duration> {
    Ok(procfs::total_cpu_time(pids)? + procfs::cpu_time_of_ended_children()?)
}
