//! The server processes of the operator campaign, and the `tikv-ctl` commands that inspect them.
//! There are no proxies: a server advertises the addresses that it listens on.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use test_cluster::{Addresses, Process, binaries, get};
use tokio::time::timeout;

use crate::cluster::CONFIG;

/// The default of `pd.embedded.max-members`.
const PD_MEMBERS: usize = 3;
/// With a capacity of its own, a store is not degraded because the machine's disk is 90 % full.
const CAPACITY: &str = "8GiB";
/// Timeout of a `tikv-ctl` command, including a decommission.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// A server must exit within this time after SIGTERM, or after a start that must be rejected.
pub(super) const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// No server may log a line that contains one of these.
const FORBIDDEN_IN_LOGS: [&str; 3] = ["panicked", "is corrupt", "diverged"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    Term,
    Kill,
}

/// A server's command line, and its process unless the operator has stopped it.
pub(super) struct Server {
    pub(super) name: String,
    pub(super) addresses: Addresses,
    /// `--initial-cluster` or `--join`.
    pub(super) discovery_flag: &'static str,
    /// The PD addresses that follow `discovery_flag`. They may be out of date.
    pub(super) discovery: Vec<SocketAddr>,
    pub(super) advertise_addr: Option<SocketAddr>,
    /// Appended to the configuration file, which ends in the `[raftstore]` section.
    pub(super) extra_config: &'static str,
    home: PathBuf,
    process: Option<Process>,
}

impl Server {
    pub(super) fn data_dir(&self) -> PathBuf {
        self.home.join("data")
    }

    pub(super) fn set_join(&mut self, pd_addresses: Vec<SocketAddr>) {
        (self.discovery_flag, self.discovery) = ("--join", pd_addresses);
    }

    pub(super) fn process(&mut self) -> anyhow::Result<&mut Process> {
        let process = self.process.as_mut();
        process.with_context(|| format!("{} is stopped", self.name))
    }

    /// Starts the process, and returns its address flags. Does not wait until it is ready.
    pub(super) fn start(&mut self) -> anyhow::Result<String> {
        fs::create_dir_all(&self.home)?;
        let config = self.home.join("config.toml");
        fs::write(&config, format!("{CONFIG}{}", self.extra_config))?;
        let discovery: Vec<_> = self.discovery.iter().map(ToString::to_string).collect();
        let mut flags = self.addresses.listen_flags();
        flags.push(format!("{}={}", self.discovery_flag, discovery.join(",")));
        flags.extend(
            self.advertise_addr
                .map(|it| format!("--advertise-addr={it}")),
        );
        let address_flags = flags.join(" ");
        flags.extend([
            format!("--config={}", config.display()),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--capacity={CAPACITY}"),
        ]);
        let (binary, log) = (binaries::tikv_server()?, self.home.join("log"));
        self.process = Some(Process::spawn("a server", &binary, &flags, &log)?);
        Ok(address_flags)
    }

    /// Stops the process. After SIGTERM it must exit with code 0.
    pub(super) async fn stop(&mut self, signal: Signal) -> anyhow::Result<()> {
        self.check_running()?;
        let name = self.name.clone();
        let process = self.process()?;
        if signal == Signal::Term {
            process.stop(EXIT_TIMEOUT).await.context(name)?;
        }
        // Dropping the process kills it.
        self.process = None;
        Ok(())
    }

    /// Fails if the process has exited although the operator did not stop it.
    fn check_running(&mut self) -> anyhow::Result<()> {
        match &mut self.process {
            Some(process) => process.check_running().with_context(|| self.name.clone()),
            None => Ok(()),
        }
    }

    /// Fails if the server has ever logged a panic or a corrupt replica.
    pub(super) fn check_log(&self) -> anyhow::Result<()> {
        let log = fs::read(self.home.join("log"))?;
        let log = String::from_utf8_lossy(&log);
        let is_forbidden = |line: &&str| FORBIDDEN_IN_LOGS.iter().any(|it| line.contains(it));
        match log.lines().find(is_forbidden) {
            Some(line) => bail!("{} logged: {line}", self.name),
            None => Ok(()),
        }
    }

    /// Returns the reason why `/ready` does not respond with 200, if any.
    pub(super) async fn readiness_problem(&self) -> Option<String> {
        let reason = match timeout(READY_TIMEOUT, get(self.addresses.status, "/ready")).await {
            Ok(Ok(response)) if response.status == 200 => return None,
            Ok(Ok(response)) => response.body,
            Ok(Err(error)) => format!("{error:#}"),
            Err(elapsed) => elapsed.to_string(),
        };
        Some(format!("{} is not ready: {}", self.name, reason.trim()))
    }
}

/// The stores and the PD members, as `tikv-ctl` lists them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Membership {
    /// The address, id and state of each store that is not a tombstone.
    stores: BTreeSet<(String, u64, String)>,
    /// The client URL and id of each member.
    members: BTreeSet<(String, u64)>,
}

/// The servers that belong to the cluster.
pub(super) struct Deployment {
    pub(super) servers: Vec<Server>,
    home: PathBuf,
    created: usize,
}

impl Deployment {
    pub(super) fn new(home: &Path) -> Deployment {
        Deployment {
            servers: Vec::new(),
            home: home.to_owned(),
            created: 0,
        }
    }

    /// Returns a stopped server with unused addresses and no data, which joins through `join`.
    pub(super) fn new_server(&mut self, join: Vec<SocketAddr>) -> Server {
        let name = format!("server-{}", self.created);
        self.created += 1;
        Server {
            home: self.home.join(&name),
            name,
            addresses: Addresses::unused(),
            discovery_flag: "--join",
            discovery: join,
            advertise_addr: None,
            extra_config: "",
            process: None,
        }
    }

    pub(super) fn pd_addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|it| it.addresses.pd).collect()
    }

    pub(super) fn pd_endpoints(&self) -> Vec<String> {
        let addresses = self.pd_addresses();
        addresses.iter().map(ToString::to_string).collect()
    }

    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        self.servers.iter_mut().try_for_each(Server::check_running)
    }

    /// Runs `tikv-ctl` and returns its output. Fails unless it exits with code 0.
    pub(super) async fn ctl(&self, args: &[&str]) -> anyhow::Result<String> {
        let mut arguments = vec![format!("--pd={}", self.pd_endpoints().join(","))];
        arguments.extend(args.iter().map(|it| (*it).to_owned()));
        let log = self.home.join("tikv-ctl.log");
        fs::write(&log, "")?;
        let mut process = Process::spawn("tikv-ctl", &binaries::tikv_ctl()?, &arguments, &log)?;
        let outcome = match process.wait(COMMAND_TIMEOUT).await {
            Ok(status) if status.success() => return Ok(process.log()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let (command, output) = (args.join(" "), process.log_tail());
        bail!("`tikv-ctl {command}`: {outcome}: {output}")
    }

    /// Returns the list that a `tikv-ctl` command prints.
    pub(super) async fn ctl_list(&self, args: &[&str]) -> anyhow::Result<Vec<Value>> {
        let output = self.ctl(&[&["--json"], args].concat()).await?;
        serde_json::from_str(&output).with_context(|| format!("{args:?} printed {output}"))
    }

    /// Fails unless every server is ready and `tikv-ctl status` exits with code 0.
    pub(super) async fn check_healthy(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            if let Some(problem) = server.readiness_problem().await {
                bail!(problem);
            }
        }
        self.ctl(&["status"]).await.map(drop)
    }

    /// Returns the membership. Fails unless each server has one store that is up, there is no other
    /// store, and three of the servers run the PD members, all of them voters.
    pub(super) async fn converged_membership(&self) -> anyhow::Result<Membership> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let id = |value: &Value| value["id"].as_u64().unwrap_or_default();
        let stores = self.ctl_list(&["store"]).await?;
        let stores: BTreeSet<_> = stores
            .iter()
            .map(|it| (text(&it["address"]), id(it), text(&it["state"])))
            .filter(|(_, _, state)| state != "Tombstone")
            .collect();
        let is_up = |server: &Server| {
            let address = server.addresses.store.to_string();
            stores.iter().any(|it| it.0 == address && it.2 == "Up")
        };
        ensure!(
            stores.len() == self.servers.len() && self.servers.iter().all(is_up),
            "the stores do not match the servers: {stores:?}"
        );
        let listed = self.ctl_list(&["members"]).await?;
        let members: BTreeSet<_> = listed
            .iter()
            .filter(|it| it["answers"] == true && it["is-learner"] == false)
            .map(|it| (text(&it["urls"][0]), id(it)))
            .collect();
        let has_member = |pd: &&SocketAddr| members.iter().any(|it| it.0 == format!("http://{pd}"));
        let hosts = self.pd_addresses().iter().filter(has_member).count();
        ensure!(
            listed.len() == PD_MEMBERS && hosts == PD_MEMBERS,
            "the PD members are not {PD_MEMBERS} voters on the servers: {}",
            Value::from(listed)
        );
        Ok(Membership { stores, members })
    }
}
