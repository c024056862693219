//! A few servers, each with an embedded PD member and its own disk, connected through [`Links`].

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rand::rngs::StdRng;
use serde_json::Value;
use test_cluster::{Addresses, Process, ProcessClocks, binaries, free_address, pd_api};
use tokio::time::{Instant, interval, timeout};

use crate::disk::Disk;
use crate::identity::Identity;
use crate::links::Links;
use crate::page_cache::PageCache;
use crate::polling::retry;

pub(crate) const SERVERS: usize = 3;

/// Raft logs are compacted early, so that a replica that was down for a while needs a snapshot.
/// Pessimistic locks are persisted, because `tikv-client` cannot roll back the in-memory locks of a
/// dead transaction.
pub(crate) const CONFIG: &str =
    "[pessimistic-txn]\nin-memory = false\n[raftstore]\nraft-log-gc-count-limit = 200\n";
/// The thread pools of each server: those that suit this machine, and those of larger ones.
const POOLS: [&str; SERVERS] = [
    "",
    "store-pool-size = 3\nstore-io-pool-size = 2\napply-pool-size = 2\n\
     max-inline-round-time = '0s'\n",
    "store-io-pool-size = 1\n",
];
/// The data directory below a server's home. Its parent is the mount point of the server's disk.
const DATA_DIRECTORY: &str = "data/store";
/// The configuration file in a server's home.
pub(crate) const CONFIG_FILE: &str = "config.toml";
/// Timeout for every region to reach three replicas after the start.
const START_MAX: Duration = Duration::from_secs(120);
/// Timeout for a PD member to name the PD leader.
const PD_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Exit codes of `tikv-ctl status` when all regions are available and at most disk space is low.
const HEALTHY_EXIT_CODES: [i32; 2] = [0, 3];
/// The conditions that `tikv-ctl status` may report for fewer than three servers, all of them up.
const SMALL_CLUSTER_CONDITIONS: [&str; 3] = ["pd_at_risk", "region_at_risk", "replica_missing"];

pub(crate) struct Server {
    process: Process,
    /// `None` if the user may not mount file systems.
    pub(crate) disk: Option<Disk>,
    pub(crate) page_cache: PageCache,
    /// `None` if it has the machine's clocks.
    clocks: Option<ProcessClocks>,
    /// The `tikv-server` of its next start.
    pub(crate) program: PathBuf,
    arguments: Vec<String>,
    home: PathBuf,
    pub(crate) status: SocketAddr,
    /// The address of its HTTP API, if it has one.
    pub(crate) api: Option<SocketAddr>,
    /// The advertised address of its store.
    pub(crate) store_proxy: SocketAddr,
    /// The client address that the embedded PD member listens on.
    pub(crate) pd: SocketAddr,
    /// The advertised address of the proxy in front of `pd`.
    pub(crate) pd_proxy: SocketAddr,
}

impl Server {
    pub(crate) fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    pub(crate) fn clocks(&mut self) -> anyhow::Result<&mut ProcessClocks> {
        let clocks = self.clocks.as_mut();
        clocks.context("the server has the machine's clocks")
    }

    /// Returns the directory with its log, its configuration and its disk.
    pub(crate) fn home(&self) -> &Path {
        &self.home
    }

    pub(crate) fn data_directory(&self) -> PathBuf {
        self.home.join(DATA_DIRECTORY)
    }

    /// Kills the server and removes its data.
    pub(crate) fn wipe(&mut self) -> anyhow::Result<()> {
        self.process.kill()?;
        fs::remove_dir_all(self.data_directory())?;
        Ok(self.page_cache.forget()?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // A process that is blocked on a frozen file system cannot be killed.
        if let Some(disk) = &mut self.disk {
            let _ = disk.heal();
        }
        let _ = self.process.kill();
    }
}

pub(crate) struct Cluster {
    pub(crate) links: Links,
    pub(crate) servers: Vec<Server>,
    home: PathBuf,
    /// The configuration files, which the servers take in turn.
    configs: Vec<String>,
    /// The `tikv-server` of new servers.
    program: PathBuf,
    /// Whether new servers can lose power. The record that this needs slows their writes down.
    pub(crate) tracks_unsynced: bool,
    /// Whether new servers have clocks of their own, which faults can stop and set.
    pub(crate) has_own_clocks: bool,
    /// Whether new servers serve the HTTP API.
    pub(crate) has_api: bool,
    /// The sender of its own commands and requests.
    pub(crate) admin: Identity,
}

/// The faults that a server is prepared for, beside those of its process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rig {
    /// It is reached through proxies, and has a file system of its own if the user may mount one.
    NetworkAndDisk,
    /// Like `NetworkAndDisk`, but it is reached directly.
    Disk,
    /// It is reached directly, and its data is in a plain directory.
    Plain,
}

fn spawn(
    program: &Path,
    arguments: &[String],
    api: Option<SocketAddr>,
    home: &Path,
    page_cache: &PageCache,
    clocks: Option<&ProcessClocks>,
) -> anyhow::Result<Process> {
    let mut command = Command::new(program);
    page_cache.track(command.args(arguments))?;

    if let Some(clocks) = clocks {
        command.envs(clocks.environment(Some(page_cache.library())));
    }
    if let Some(api) = api {
        command.arg(format!("--api-addr={api}"));
    }
    Process::spawn_command("a server", command, &home.join("log"))
}

impl Cluster {
    /// Starts the servers on empty disks under `home` and waits until all regions are replicated.
    pub(crate) async fn start(home: &Path) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::empty(home, "")?;
        cluster.grow_to(SERVERS, Rig::NetworkAndDisk).await?;
        Ok(cluster)
    }

    /// Returns a cluster without servers. They will have `extra_config` in their config file.
    pub(crate) fn empty(home: &Path, extra_config: &str) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::with_config(home, String::new(), binaries::tikv_server()?)?;
        cluster.configs = POOLS
            .map(|pools| format!("{CONFIG}{pools}{extra_config}"))
            .into();
        Ok(cluster)
    }

    /// Returns a cluster without servers. They will run `program` with exactly this config file.
    pub(crate) fn with_config(
        home: &Path,
        config: String,
        program: PathBuf,
    ) -> anyhow::Result<Cluster> {
        fs::create_dir_all(home)?;
        Ok(Cluster {
            links: Links::new(),
            servers: Vec::new(),
            home: home.to_owned(),
            configs: vec![config],
            program,
            tracks_unsynced: true,
            has_own_clocks: false,
            has_api: false,
            admin: Identity::default(),
        })
    }

    /// Starts servers until there are `count`, and waits until the cluster is healthy.
    pub(crate) async fn grow_to(&mut self, count: usize, rig: Rig) -> anyhow::Result<()> {
        while self.servers.len() < count {
            self.add_server(rig).await?;
        }
        self.until_ready().await
    }

    /// Waits until the cluster is healthy with the servers that it has.
    pub(crate) async fn until_ready(&self) -> anyhow::Result<()> {
        let check = async || match self.problem(self.servers.len())? {
            None => Ok(()),
            Some(problem) => bail!("cluster not ready: {problem}"),
        };
        retry(START_MAX, POLL_INTERVAL, check).await
    }

    /// Returns whether a server is registered with PD and has caught up.
    pub(crate) async fn is_ready(&self, number: usize) -> bool {
        let request = self.admin.get(self.servers[number].status, "/ready");
        let response = timeout(PD_TIMEOUT, request).await;

        matches!(response, Ok(Ok(response)) if response.status == 200)
    }

    /// Fails if a server has exited.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        (0..self.servers.len()).try_for_each(|number| self.check_running_one(number))
    }

    /// Fails if this server has exited.
    pub(crate) fn check_running_one(&mut self, number: usize) -> anyhow::Result<()> {
        let process = &mut self.servers[number].process;
        process
            .check_running()
            .with_context(|| format!("server {number}"))
    }

    /// Fails if a server has logged a panic. No fault may cause one.
    pub(crate) fn check_no_panics(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            let log = server.process.log();
            let panics = Vec::from_iter(log.lines().filter(|line| line.contains("panicked")));
            ensure!(panics.is_empty(), "{panics:#?}");
        }
        Ok(())
    }

    /// Fails if a stream has stayed on gRPC, so that the faults would miss the links.
    pub(crate) async fn check_no_link_fallback(&self) -> anyhow::Result<()> {
        for (number, server) in self.servers.iter().enumerate() {
            let metrics = self.admin.get(server.status, "/metrics").await?.body;

            let has_none = metrics
                .lines()
                .any(|line| line == "tikv_server_link_fallbacks 0");
            ensure!(has_none, "server {number} has failed to open a link");
        }
        Ok(())
    }

    /// Starts one more server, which joins the first. Does not wait until it is ready.
    pub(crate) async fn add_server(&mut self, rig: Rig) -> anyhow::Result<()> {
        let number = self.servers.len();
        let home = self.home.join(number.to_string());
        let data = home.join("data");
        fs::create_dir_all(&data)?;
        let config = home.join(CONFIG_FILE);
        fs::write(&config, &self.configs[number % self.configs.len()])?;
        let mount = || Disk::mount(&home.join("disk"), &data).ok();
        let disk = (rig != Rig::Plain).then(mount).flatten();
        let mut page_cache = PageCache::new(&home, &data)?;
        page_cache.tracks_unsynced = self.tracks_unsynced;
        let clocks = self.has_own_clocks.then(ProcessClocks::new).transpose()?;

        let listen = Addresses::unused();
        let mut advertised = listen;
        if rig == Rig::NetworkAndDisk {
            for address in [
                &mut advertised.store,
                &mut advertised.status,
                &mut advertised.pd,
                &mut advertised.pd_peer,
            ] {
                *address = self.links.proxy(number, *address).await?;
            }
        }

        let mut arguments = vec![
            format!("--config={}", config.display()),
            format!("--data-dir={}", home.join(DATA_DIRECTORY).display()),
        ];
        arguments.extend(listen.listen_flags());
        arguments.extend(advertised.advertise_flags());
        if let Some(first) = self.servers.first() {
            arguments.extend(["--join".to_owned(), first.pd_proxy.to_string()]);
        }
        let api = self.has_api.then(free_address);
        let process = spawn(
            &self.program,
            &arguments,
            api,
            &home,
            &page_cache,
            clocks.as_ref(),
        )?;
        self.links.started(number, process.pid());

        self.servers.push(Server {
            process,
            disk,
            page_cache,
            clocks,
            program: self.program.clone(),
            arguments,
            home,
            status: listen.status,
            api,
            store_proxy: advertised.store,
            pd: listen.pd,
            pd_proxy: advertised.pd,
        });
        Ok(())
    }

    /// Kills these servers together, and drops or tears their unsynced writes. Returns the number
    /// of bytes that were lost.
    pub(crate) fn power_off(&mut self, numbers: &[usize], rng: &mut StdRng) -> anyhow::Result<u64> {
        for &number in numbers {
            self.servers[number].process.kill()?;
        }
        let lost = numbers
            .iter()
            .map(|&number| self.servers[number].page_cache.lose(rng));
        lost.sum()
    }

    /// Restarts a server that has exited.
    pub(crate) fn restart(&mut self, number: usize) -> anyhow::Result<()> {
        self.restart_with(number, &[])
    }

    /// Like [`Cluster::restart`], with more flags for this one start.
    pub(crate) fn restart_with(&mut self, number: usize, flags: &[&str]) -> anyhow::Result<()> {
        let server = &mut self.servers[number];
        let mut arguments = server.arguments.clone();
        arguments.extend(flags.iter().copied().map(str::to_owned));

        server.process = spawn(
            &server.program,
            &arguments,
            server.api,
            &server.home,
            &server.page_cache,
            server.clocks.as_ref(),
        )?;
        self.links.started(number, server.process.pid());
        Ok(())
    }

    /// Starts a wiped server at its old addresses, and has it join the others.
    pub(crate) fn join_again(&mut self, number: usize) -> anyhow::Result<()> {
        let mut others = self.pd_endpoints();
        others.remove(number);

        self.join(number, &others)
    }

    /// Starts a server at its old addresses, and has it join the PD at `endpoints`.
    pub(crate) fn join(&mut self, number: usize, endpoints: &[String]) -> anyhow::Result<()> {
        // `--join` is the last flag, if the server has it.
        let arguments = &mut self.servers[number].arguments;
        let flag = arguments.iter().position(|argument| argument == "--join");
        arguments.truncate(flag.unwrap_or(arguments.len()));
        arguments.extend(["--join".to_owned(), endpoints.join(",")]);

        self.restart(number)
    }

    pub(crate) fn pd_endpoints(&self) -> Vec<String> {
        let proxies = self.servers.iter().map(|server| server.pd_proxy);
        proxies.map(|proxy| proxy.to_string()).collect()
    }

    /// Runs `tikv-ctl`.
    pub(crate) fn ctl(&self, args: &[&str]) -> anyhow::Result<Output> {
        self.ctl_command(args)?.output().context("start tikv-ctl")
    }

    /// Runs `tikv-ctl`, and returns what it has printed. Fails unless it succeeds.
    pub(crate) fn ctl_checked(&self, args: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = self.ctl(args)?;

        ensure!(output.status.success(), "tikv-ctl {args:?}: {output:?}");
        Ok(output.stdout)
    }

    pub(crate) fn ctl_command(&self, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = self.admin.ctl(&self.pd_endpoints().join(","))?;
        command.arg("--json").args(args);
        Ok(command)
    }

    /// Returns the reason why the cluster is not healthy, or `None` if it is.
    pub(crate) fn problem(&self, servers: usize) -> anyhow::Result<Option<String>> {
        self.problem_beside(&[], servers)
    }

    /// Like [`Cluster::problem`], but the conditions that are `expected` do not count.
    pub(crate) fn problem_beside(
        &self,
        expected: &[&str],
        servers: usize,
    ) -> anyhow::Result<Option<String>> {
        let output = self.ctl(&["status"])?;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let code = output.status.code();
        let is_healthy = code.is_some_and(|code| HEALTHY_EXIT_CODES.contains(&code));
        let problems = report["problems"].as_array().into_iter().flatten();
        let others = problems.filter(|it| !it.as_str().is_some_and(|it| it.ends_with("disk left")));
        let is_expected = |name: &String| {
            let name = name.as_str();
            name == "low_space"
                || expected.contains(&name)
                || (servers < SERVERS && SMALL_CLUSTER_CONDITIONS.contains(&name))
        };
        let is_ready = match report["conditions"].as_object() {
            Some(conditions) if !conditions.is_empty() => conditions.keys().all(is_expected),
            // A lost PD names no conditions.
            _ => is_healthy && others.count() == 0,
        };
        if is_ready && report["servers"] == servers {
            return Ok(None);
        }
        let members = self.ctl(&["members"])?;
        let members = String::from_utf8_lossy(&members.stdout).into_owned();
        Ok(Some(format!("{report}, PD members: {members}")))
    }

    /// Fails if the replicas of a region differ, or a store has ever reported one as corrupt.
    pub(crate) async fn check_consistency(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_MAX;
        let mut ticks = interval(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            let output = self.ctl(&["consistency-check"])?;
            for (number, server) in self.servers.iter().enumerate() {
                let log = server.process.log();
                let is_damage =
                    |line: &&str| line.contains("is corrupt") || line.contains("diverged");
                let damage = log.lines().find(is_damage);
                ensure!(damage.is_none(), "server {number}: {damage:?}");
            }
            if output.status.success() {
                return Ok(());
            }
            // A replica may still be catching up.
            ensure!(Instant::now() < deadline, "{output:?}");
        }
    }

    /// Returns the server that hosts the PD leader, if it is known.
    pub(crate) async fn pd_leader(&self) -> Option<usize> {
        for server in &self.servers {
            let request = self.admin.get(server.pd, "/pd/api/v1/leader");
            let Ok(Ok(response)) = timeout(PD_TIMEOUT, request).await else {
                continue;
            };
            let output: Value = serde_json::from_str(&response.body).unwrap_or_default();
            let leads = |server: &Server| {
                let address = format!("//{}", server.pd_proxy);
                let mut urls = output["client_urls"].as_array().into_iter().flatten();
                urls.any(|url| url.as_str().is_some_and(|url| url.ends_with(&address)))
            };
            if let Some(found) = self.servers.iter().position(leads) {
                return Some(found);
            }
        }
        None
    }

    /// Returns the list that a `tikv-ctl` command prints.
    pub(crate) fn ctl_list(&self, args: &[&str]) -> anyhow::Result<Vec<Value>> {
        let output = self.ctl(args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).with_context(|| format!("{args:?}: {stderr}"))
    }

    /// Changes scheduling options of PD.
    pub(crate) async fn configure_pd(&self, settings: &Value) -> anyhow::Result<()> {
        let leader = self.pd_leader().await.context("PD has no leader")?;

        pd_api::post(self.servers[leader].pd, "config", settings).await?;
        Ok(())
    }

    /// Splits regions at each of these keys. The boundaries are encoded as transactional keys,
    /// because transactions do not work with raw keys as boundaries.
    pub(crate) fn split_at(&self, keys: &[&str]) -> anyhow::Result<()> {
        for key in keys {
            let found = self.ctl(&["regions", "--key", key])?;
            let regions: Value = serde_json::from_slice(&found.stdout).unwrap_or_default();
            let id = regions[0]["id"].to_string();
            self.ctl_checked(&["split-region", &id, key, "--wait", "60s"])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use integration_tests::go;

    use super::*;

    /// Without back-off, each campaign aborts the election of the one before.
    #[tokio::test(flavor = "multi_thread")]
    async fn regions_elect_leaders_when_every_fsync_is_slow() {
        let home = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::empty(home.path(), "").unwrap();
        cluster.grow_to(SERVERS, Rig::Plain).await.unwrap();
        let leaders = |cluster: &Cluster| -> Vec<u64> {
            let regions = cluster.ctl_list(&["regions"]).unwrap_or_default();
            regions
                .iter()
                .map(|it| it["leader-store"].as_u64().unwrap_or(0))
                .collect()
        };
        let count = leaders(&cluster).len();
        for server in &cluster.servers {
            server.page_cache.set_slow(true).unwrap();
        }
        // The first server has store 1, and has led all regions.
        assert!(leaders(&cluster).contains(&1));
        cluster.servers[0].process().kill().unwrap();
        let (killed, mut ticks) = (Instant::now(), interval(POLL_INTERVAL));
        while leaders(&cluster).iter().filter(|store| **store > 1).count() < count {
            assert!(killed.elapsed() < Duration::from_secs(30), "no leaders");
            ticks.tick().await;
        }
        println!("PD knew all new leaders after {:?}", killed.elapsed());
    }

    /// Partitions each server in turn, so that every leader is hit. The client can still reach it.
    #[tokio::test(flavor = "multi_thread")]
    async fn go_client_fails_over_from_a_partitioned_server() {
        if go::skips("the Go client during a network partition").await {
            return;
        }
        let home = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(home.path()).await.unwrap();
        let operate = async |action: &str| {
            let (what, server) = action.split_once(' ').unwrap();
            let server = server.parse().unwrap();
            let change = if what == "partition" {
                Links::partition
            } else {
                Links::heal
            };
            for other in (0..SERVERS).filter(|other| *other != server) {
                change(&cluster.links, server, other);
                change(&cluster.links, other, server);
            }
            if what == "heal" {
                cluster.until_ready().await.unwrap();
            }
        };
        let actions = [
            "partition 0",
            "heal 0",
            "partition 1",
            "heal 1",
            "partition 2",
            "heal 2",
        ];
        let printed = go::work_through(&cluster.pd_endpoints()[0], &actions, operate).await;
        println!("{}", printed.unwrap());
    }
}
