//! No careless client takes a server down, or disturbs another client.
//!
//! Three servers have 512 MiB each. A memory cgroup enforces that limit if the test may create
//! one. With or without it, the test asserts the peak of each server's anonymous memory, which
//! leaves out the mapped code of a debug build.

mod bystander;

use std::cell::RefCell;
use std::time::Duration;

use test_case::test_case;
use test_cluster::careless::{Case, Target};
use test_cluster::{Cluster, MemoryCgroup, PeakMemory, TikvServer};

use self::bystander::{Bystander, Report};

const SERVERS: usize = 3;
const MEMORY_LIMIT_MIB: u64 = 512;
const TIMESTAMP_WAIT_MAX: Duration = Duration::from_secs(1);
const PD_RESTART: &str = "restarting PD";

/// Each size has taken a server without limits down, or far beyond its memory, or has stalled it.
///
/// The trims and the waiters are exceptions. They run one after another, and a debug build needs
/// minutes for such a number of them. The growth test of `bench` has their full sizes.
const SIZES: [(Case, usize); 19] = [
    (Case::LargeEtcdPut, 10),
    (Case::ConcurrentEtcdPuts, 40),
    (Case::EtcdPrefixDeletion, 80_000),
    (Case::EtcdLeaseExpiry, 2_500),
    (Case::EtcdDeletionBesideWatchers, 50_000),
    (Case::EtcdPages, 50_000),
    (Case::EtcdRangeTransaction, 50_000),
    (Case::UnreadEtcdLists, 150),
    (Case::ManySplitKeys, 900),
    (Case::LongSplitKeys, 4_000),
    (Case::JournalTrims, 600),
    (Case::CompressedEtcdPut, 400),
    (Case::CompressedRawPut, 300),
    (Case::UnreadGets, 16),
    (Case::SharedLocks, 1_000),
    (Case::LockWaiters, 300),
    (Case::UnreadEscapedResponses, 5),
    (Case::UnreadWatches, 32),
    (Case::LongImportLine, 200),
];

struct SmallCluster {
    // Declared before the cgroups: a cgroup can be removed only when its server is dead.
    cluster: Cluster,
    _cgroups: Vec<MemoryCgroup>,
    peaks: Vec<PeakMemory>,
}

impl SmallCluster {
    async fn start() -> SmallCluster {
        let cgroups: anyhow::Result<Vec<MemoryCgroup>> = (0..SERVERS)
            .map(|_| MemoryCgroup::create(MEMORY_LIMIT_MIB << 20))
            .collect();
        let cgroups = cgroups.unwrap_or_else(|error| {
            println!("the memory limit is only measured, and not enforced: {error:#}");
            Vec::new()
        });

        let config = format!("memory-usage-limit = '{MEMORY_LIMIT_MIB}MiB'");
        let unused_cgroups = RefCell::new(cgroups.iter());
        let next_server = || {
            let builder = TikvServer::builder().with_api().config(&config);

            match unused_cgroups.borrow_mut().next() {
                Some(cgroup) => cgroup.confine(builder),
                None => builder,
            }
        };
        let cluster = Cluster::start_from(next_server).await.unwrap();

        let pids = cluster.servers.iter().map(TikvServer::pid);
        let peaks = pids.map(PeakMemory::watch).collect();

        SmallCluster {
            cluster,
            _cgroups: cgroups,
            peaks,
        }
    }

    fn pd_restarts(&self) -> usize {
        let logs = self.cluster.servers.iter().map(TikvServer::log);

        logs.map(|log| log.matches(PD_RESTART).count()).sum()
    }

    /// Prints the peak memory of each server, and returns what is wrong with them.
    fn check_servers(&mut self) -> Vec<String> {
        let mut problems = Vec::new();

        for (index, server) in self.cluster.servers.iter_mut().enumerate() {
            let peak_mib = self.peaks[index].bytes() >> 20;
            println!("server {index}: peak of {peak_mib} MiB");

            if peak_mib >= MEMORY_LIMIT_MIB {
                problems.push(format!("server {index} has taken {peak_mib} MiB"));
            }
            if let Err(error) = server.check_healthy() {
                problems.push(format!("server {index}: {error:#}"));
            }
        }
        problems
    }
}

/// Prints what the well-behaved client has seen, and returns what is wrong with it.
fn check_bystander(report: &Report) -> Vec<String> {
    let mut problems = Vec::new();

    for (kind, requests) in [
        ("timestamps", &report.timestamps),
        ("raw puts and gets", &report.raw),
        ("transactions", &report.transactions),
        ("HTTP puts and gets", &report.http),
    ] {
        println!(
            "{kind}: {} rounds, {} errors, longest wait {:?}",
            requests.count,
            requests.errors.len(),
            requests.longest_wait
        );

        if let Some(error) = requests.errors.first() {
            problems.push(format!("{kind} of the bystander have failed: {error}"));
        }
    }

    let timestamp_wait = report.timestamps.longest_wait;
    if timestamp_wait > TIMESTAMP_WAIT_MAX {
        problems.push(format!("a timestamp has taken {timestamp_wait:?}"));
    }
    problems
}

/// Runs a case, and prints all figures before it asserts any.
async fn run_beside_a_bystander(case: Case, size: usize) {
    let mut servers = SmallCluster::start().await;

    // The PD leader's server takes the HTTP requests too, which is the worst case for its memory.
    let pd_leader = servers.cluster.pd_leader().await.unwrap();
    let target = Target::of(&servers.cluster.servers[pd_leader]);
    let restarts_at_start = servers.pd_restarts();

    let pd_endpoints = servers.cluster.pd_endpoints().join(",");
    let bystander = Bystander::start(pd_endpoints, target.api.unwrap()).await;

    case.prepare(&target, size).await.unwrap();

    let outcome = case.run(&target, size).await;
    let report = bystander.stop().await;

    let mut problems = Vec::new();
    match outcome {
        Ok(outcome) => println!("{case:?} of size {size}: {outcome}"),
        Err(error) => problems.push(format!("{case:?} of size {size}: {error:#}")),
    }

    let pd_restarts = servers.pd_restarts() - restarts_at_start;
    println!("restarts of PD: {pd_restarts}");
    if pd_restarts > 0 {
        problems.push(format!("PD has restarted {pd_restarts} times"));
    }

    problems.extend(check_bystander(&report));
    problems.extend(servers.check_servers());
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test_case(Case::LargeEtcdPut; "large etcd put")]
#[test_case(Case::ConcurrentEtcdPuts; "concurrent etcd puts")]
#[test_case(Case::EtcdPrefixDeletion; "etcd prefix deletion")]
#[test_case(Case::EtcdLeaseExpiry; "etcd lease expiry")]
#[test_case(Case::EtcdDeletionBesideWatchers; "etcd deletion beside watchers")]
#[test_case(Case::EtcdPages; "etcd pages")]
#[test_case(Case::EtcdRangeTransaction; "etcd range transaction")]
#[test_case(Case::UnreadEtcdLists; "unread etcd lists")]
#[test_case(Case::ManySplitKeys; "many split keys")]
#[test_case(Case::LongSplitKeys; "long split keys")]
#[test_case(Case::JournalTrims; "journal trims")]
#[test_case(Case::CompressedEtcdPut; "compressed etcd put")]
#[test_case(Case::CompressedRawPut; "compressed raw put")]
#[test_case(Case::UnreadGets; "unread gets")]
#[test_case(Case::SharedLocks; "shared locks")]
#[test_case(Case::LockWaiters; "lock waiters")]
#[test_case(Case::UnreadEscapedResponses; "unread escaped responses")]
#[test_case(Case::UnreadWatches; "unread watches")]
#[test_case(Case::LongImportLine; "long import line")]
#[tokio::test]
async fn cluster_bears(case: Case) {
    let (_, size) = SIZES.into_iter().find(|(known, _)| *known == case).unwrap();

    run_beside_a_bystander(case, size).await;
}
