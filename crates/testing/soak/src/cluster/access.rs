//! Reaches a cluster as a client, and with `tikv-ctl`.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use client::{Client, Config};
use serde_json::Value;
use test_cluster::{Process, binaries};
use tokio::task::spawn_blocking;

use crate::flags::GivenCluster;

/// The time of a backup or a compaction grows with the data, so this only ends one that hangs.
const COMMAND_TIME_MAX: Duration = Duration::from_hours(48);

#[derive(Clone)]
pub(crate) struct Access {
    pub(super) pd: String,
    pub(super) keyspace: Option<String>,
    /// The CA, the certificate and its key.
    pub(super) tls_files: Option<[PathBuf; 3]>,
    /// The file with the output of the last long command.
    pub(super) log: PathBuf,
}

impl Access {
    /// Returns `None` if the flags name no cluster.
    pub(crate) fn of_given(given: &GivenCluster, log: PathBuf) -> Option<Access> {
        let tls_files = match (&given.ca_path, &given.cert_path, &given.key_path) {
            (Some(ca), Some(cert), Some(key)) => Some([ca, cert, key].map(PathBuf::clone)),
            _ => None,
        };

        Some(Access {
            pd: given.pd.clone()?,
            keyspace: given.keyspace.clone(),
            tls_files,
            log,
        })
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Client> {
        let mut config = Config::new(&self.pd);
        if let Some(name) = &self.keyspace {
            config = config.keyspace(name);
        }
        if let Some([ca, cert, key]) = &self.tls_files {
            config = config.tls(ca, cert, key);
        }

        let client = Client::connect_with(config).await;
        client.with_context(|| format!("failed to connect to {}", self.pd))
    }

    /// Returns the status address of each store.
    pub(crate) async fn status_addresses(&self) -> anyhow::Result<Vec<String>> {
        let stores = self.ask(&["store"]).await?;
        let stores = stores.as_array().context("tikv-ctl has listed no stores")?;

        let status_address = |store: &Value| {
            let address = store["status-address"].as_str().map(str::to_owned);
            address.with_context(|| format!("the store at {} has no status port", store["address"]))
        };
        stores.iter().map(status_address).collect()
    }

    /// Runs a command that may take long. Dropping the future kills it.
    pub(crate) async fn run(&self, words: &[&str]) -> anyhow::Result<()> {
        self.run_for_output(words).await.map(drop)
    }

    /// Runs a command like [`Access::run`], and returns all that it has printed.
    pub(super) async fn run_for_output(&self, words: &[&str]) -> anyhow::Result<String> {
        fs::write(&self.log, "")?;

        let mut process = Process::spawn_command("tikv-ctl", self.command(words)?, &self.log)?;
        let status = process.wait(COMMAND_TIME_MAX).await?;

        ensure!(
            status.success(),
            "tikv-ctl {} has failed:\n{}",
            words.join(" "),
            process.log_tail()
        );
        Ok(process.log())
    }

    /// Runs a short command, and returns its JSON document.
    pub(crate) async fn ask(&self, words: &[&str]) -> anyhow::Result<Value> {
        let output = self.output(&[&["--json"], words].concat()).await?;

        serde_json::from_slice(&output.stdout).with_context(|| {
            let error = String::from_utf8_lossy(&output.stderr);
            format!("tikv-ctl {} has failed: {}", words.join(" "), error.trim())
        })
    }

    pub(super) async fn output(&self, words: &[&str]) -> anyhow::Result<Output> {
        let mut command = self.command(words)?;

        Ok(spawn_blocking(move || command.output()).await??)
    }

    fn command(&self, words: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(binaries::tikv_ctl()?);
        command.args(["--pd", &self.pd]);

        if let Some(name) = &self.keyspace {
            command.args(["--keyspace", name]);
        }

        let tls_flags = ["--ca-path", "--cert-path", "--key-path"];
        for (flag, path) in tls_flags.iter().zip(self.tls_files.iter().flatten()) {
            command.arg(flag).arg(path);
        }

        // Ctrl-C must reach only this program, or it would look like a failure of the command.
        command.args(words).process_group(0);
        Ok(command)
    }
}
