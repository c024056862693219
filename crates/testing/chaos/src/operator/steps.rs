//! The steps of the operator. Each begins on a healthy cluster, and uses only `tikv-server` flags,
//! signals and `tikv-ctl`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, ensure};
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use test_cluster::Addresses;

use super::Operator;
use super::deployment::{EXIT_TIMEOUT, Signal};

pub(super) const SERVERS_MIN: usize = 3;
const SERVERS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Join,
    Decommission,
    Wipe,
    RestartAfterSigterm,
    RestartAfterSigkill,
    ReaddressOne,
    ReaddressSeveral,
    ExchangeAddresses,
    Misconfigure(Misconfiguration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Misconfiguration {
    EnableTtl,
    ApiVersion,
    ElectionTimeout,
    DuplicateAddress,
    CopiedDataDir,
}

impl Step {
    pub(super) const ALL: [Step; 13] = [
        Step::Join,
        Step::Decommission,
        Step::Wipe,
        Step::RestartAfterSigterm,
        Step::RestartAfterSigkill,
        Step::ReaddressOne,
        Step::ReaddressSeveral,
        Step::ExchangeAddresses,
        Step::Misconfigure(Misconfiguration::EnableTtl),
        Step::Misconfigure(Misconfiguration::ApiVersion),
        Step::Misconfigure(Misconfiguration::ElectionTimeout),
        Step::Misconfigure(Misconfiguration::DuplicateAddress),
        Step::Misconfigure(Misconfiguration::CopiedDataDir),
    ];

    pub(super) fn is_possible(self, servers: usize) -> bool {
        match self {
            Step::Join => servers < SERVERS_MAX,
            Step::Decommission => servers > SERVERS_MIN,
            _ => true,
        }
    }
}

impl Misconfiguration {
    fn config(self) -> &'static str {
        match self {
            Self::EnableTtl => "[storage]\nenable-ttl = true\n",
            Self::ApiVersion => "[storage]\napi-version = 2\nenable-ttl = true\n",
            Self::ElectionTimeout => "raft-election-timeout-ticks = 20\n",
            Self::DuplicateAddress | Self::CopiedDataDir => "",
        }
    }

    /// Returns the text by which the server's error must name the cause.
    fn cause(self) -> &'static str {
        match self {
            Self::EnableTtl => "storage.enable-ttl",
            Self::ApiVersion => "storage.api-version",
            Self::ElectionTimeout => "raft-election-timeout-ticks",
            Self::DuplicateAddress => "duplicated store address",
            Self::CopiedDataDir => "is a copy of",
        }
    }
}

impl Operator<'_> {
    pub(super) async fn perform(&mut self, step: Step) -> anyhow::Result<()> {
        let target = self.rng.random_range(0..self.deployment.servers.len());
        match step {
            Step::Join => self.join(),
            Step::Decommission => self.decommission(target).await,
            Step::Wipe => self.wipe(target).await,
            Step::RestartAfterSigterm => self.restart(target, Signal::Term).await,
            Step::RestartAfterSigkill => self.restart(target, Signal::Kill).await,
            Step::ReaddressOne => self.readdress_one(target).await,
            Step::ReaddressSeveral | Step::ExchangeAddresses => self.readdress_several(step).await,
            Step::Misconfigure(kind) => self.misconfigure(target, kind).await,
        }
    }

    pub(super) fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let flags = self.deployment.servers[index].start()?;
        let name = &self.deployment.servers[index].name;
        self.log(&format!("  start {name} {flags}"));
        Ok(())
    }

    async fn stop(&mut self, index: usize, signal: Signal) -> anyhow::Result<()> {
        let name = &self.deployment.servers[index].name;
        self.log(&format!("  stop {name} ({signal:?})"));
        self.deployment.servers[index].stop(signal).await
    }

    fn random_signal(&mut self) -> Signal {
        [Signal::Term, Signal::Kill][self.rng.random_range(0..2)]
    }

    /// Returns the PD addresses of one or more random servers other than `except`.
    fn random_join(&mut self, except: Option<usize>) -> Vec<SocketAddr> {
        let mut addresses = self.deployment.pd_addresses();
        if let Some(index) = except {
            addresses.remove(index);
        }
        addresses.shuffle(&mut self.rng);
        addresses.truncate(self.rng.random_range(1..=addresses.len()));
        addresses
    }

    /// In half of the calls, requires writes to succeed while a server is down, as `tikv-ctl
    /// status` has promised. In the others the step continues at once, during the failover.
    async fn maybe_wait_for_failover(&mut self) -> anyhow::Result<()> {
        if self.rng.random_bool(0.5) {
            let written = self.wait_for_writes().await;
            written.context("while one server is down")?;
        }
        Ok(())
    }

    fn join(&mut self) -> anyhow::Result<()> {
        let join = self.random_join(None);
        let server = self.deployment.new_server(join);
        self.deployment.servers.push(server);
        self.start(self.deployment.servers.len() - 1)
    }

    async fn decommission(&mut self, target: usize) -> anyhow::Result<()> {
        let server = &self.deployment.servers[target];
        let address = server.addresses.store.to_string();
        self.log(&format!("  decommission {} at {address}", server.name));
        self.deployment.ctl(&["decommission", &address]).await?;
        let signal = self.random_signal();
        self.stop(target, signal).await?;
        let server = self.deployment.servers.remove(target);
        server.check_log()?;
        Ok(fs::remove_dir_all(server.data_dir())?)
    }

    async fn wipe(&mut self, target: usize) -> anyhow::Result<()> {
        self.stop(target, Signal::Kill).await?;
        let server = &self.deployment.servers[target];
        fs::remove_dir_all(server.data_dir())?;
        let address = server.addresses.store.to_string();
        self.maybe_wait_for_failover().await?;
        let command = ["decommission", "--destroyed", &address];
        self.deployment.ctl(&command).await?;
        // An empty server remembers no address, so its command line must name a current one.
        let mut others = self.deployment.pd_addresses();
        others.remove(target);
        let server = &mut self.deployment.servers[target];
        if !server.discovery.iter().any(|it| others.contains(it)) {
            server.set_join(others);
        }
        self.start(target)
    }

    async fn restart(&mut self, target: usize, signal: Signal) -> anyhow::Result<()> {
        self.stop(target, signal).await?;
        self.maybe_wait_for_failover().await?;
        self.start(target)
    }

    async fn readdress_one(&mut self, target: usize) -> anyhow::Result<()> {
        let signal = self.random_signal();
        self.stop(target, signal).await?;
        self.maybe_wait_for_failover().await?;
        let join = self.random_join(Some(target));
        let server = &mut self.deployment.servers[target];
        server.addresses = Addresses::unused();
        server.set_join(join);
        self.start(target)
    }

    /// Stops all servers, and starts two or more of them on unused or on each other's addresses.
    async fn readdress_several(&mut self, step: Step) -> anyhow::Result<()> {
        let mut order: Vec<_> = (0..self.deployment.servers.len()).collect();
        order.shuffle(&mut self.rng);
        let signal = self.random_signal();
        for &index in &order {
            self.stop(index, signal).await?;
        }
        order.shuffle(&mut self.rng);
        let moved = order[..self.rng.random_range(2..=order.len())].to_vec();
        let servers = &mut self.deployment.servers;
        let mut addresses: Vec<_> = moved.iter().map(|it| servers[*it].addresses).collect();
        match step {
            Step::ExchangeAddresses => addresses.rotate_left(1),
            _ => addresses.fill_with(Addresses::unused),
        }
        for (index, addresses) in moved.iter().zip(addresses) {
            servers[*index].addresses = addresses;
        }
        // All name one common server, or else they could form groups that never find each other.
        order.shuffle(&mut self.rng);
        let common = servers[order[0]].addresses.pd;
        for &index in &moved {
            let mut join = self.random_join(Some(index));
            if index != order[0] && !join.contains(&common) {
                join[0] = common;
            }
            self.deployment.servers[index].set_join(join);
        }
        order.shuffle(&mut self.rng);
        order.into_iter().try_for_each(|index| self.start(index))
    }

    /// Starts an additional server that must exit, name the cause, and change no membership.
    async fn misconfigure(&mut self, target: usize, kind: Misconfiguration) -> anyhow::Result<()> {
        let join = self.random_join(None);
        let mut server = self.deployment.new_server(join);
        server.extra_config = kind.config();
        let original = &mut self.deployment.servers[target];
        if kind == Misconfiguration::DuplicateAddress {
            server.advertise_addr = Some(original.addresses.store);
        }
        if kind == Misconfiguration::CopiedDataDir {
            // The pause makes the copy atomic, like a snapshot of the volume.
            fs::create_dir_all(server.data_dir())?;
            original.process()?.pause()?;
            let mut copy = Command::new("cp");
            copy.arg("-R").arg(original.data_dir().join("."));
            let copied = copy.arg(server.data_dir()).status();
            original.process()?.resume()?;
            let name = original.name.clone();
            ensure!(copied?.success(), "failed to copy the data of {name}");
            self.log(&format!("  copy the data of {name} to {}", server.name));
            self.wait_until_healthy().await?;
        }
        let before = self.wait_until_converged().await?;
        let (name, flags) = (server.name.clone(), server.start()?);
        self.log(&format!("  start {name} {flags}"));
        let process = server.process()?;
        let status = process.wait(EXIT_TIMEOUT).await;
        let status = status.with_context(|| format!("{name} was not rejected"))?;
        let (log, cause) = (process.log_tail(), kind.cause());
        // Other lines, such as the dump of the configuration, may contain the key too.
        let is_error = |line: &&str| line.contains("[ERROR]");
        let names_cause = log.lines().filter(is_error).any(|it| it.contains(cause));
        ensure!(
            status.code().is_some_and(|code| code != 0) && names_cause,
            "{name} must fail with {cause:?}, but exited with {status}:\n{log}"
        );
        server.check_log()?;
        let after = self.deployment.converged_membership().await;
        let after = after.with_context(|| format!("after {name} was rejected"))?;
        ensure!(
            before == after,
            "{name} changed the membership from {before:?} to {after:?}"
        );
        if server.data_dir().exists() {
            fs::remove_dir_all(server.data_dir())?;
        }
        Ok(())
    }
}
