//! One `pd-server` process with its own data directory and address.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use test_tools::tier::time_limit;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::process::{self, Process};
use crate::{binaries, ports, resources};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const PORT_ATTEMPTS: usize = 5;

/// A running `pd-server`. Dropping it kills it and removes its data.
#[derive(Debug)]
pub struct PdServer {
    // Declared before `home`: the process must be dead before its directory is removed.
    process: Process,
    home: TempDir,
    address: SocketAddr,
    arguments: Vec<String>,
}

impl PdServer {
    /// Starts on an empty data directory and waits until it accepts connections.
    pub async fn start() -> anyhow::Result<PdServer> {
        PdServer::start_with(Vec::new()).await
    }

    /// Starts like [`PdServer::start`], with additional flags.
    pub async fn start_with(arguments: Vec<String>) -> anyhow::Result<PdServer> {
        let home = TempDir::with_prefix("pd-test-").context("create a directory")?;
        let (process, address) = launch(home.path(), None, &arguments).await?;
        Ok(PdServer {
            process,
            home,
            address,
            arguments,
        })
    }

    /// Returns the client address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> std::path::PathBuf {
        self.home.path().join("data")
    }

    /// Returns the current resident memory.
    pub fn resident_bytes(&self) -> anyhow::Result<u64> {
        resources::resident_bytes(self.process.pid())
    }

    /// Waits until the resident memory is at most `bytes_max`. Fails after 30 s.
    pub async fn until_resident_below(&self, bytes_max: u64) -> anyhow::Result<()> {
        resources::until_resident_below(self.process.pid(), bytes_max).await
    }

    /// Returns the peak resident memory since the start.
    pub fn peak_resident_bytes(&self) -> anyhow::Result<u64> {
        resources::peak_resident_bytes(self.process.pid())
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill()
    }

    /// Restarts the server with the same data and address.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.process.exit_status()?.is_some(),
            "pd-server is still running"
        );
        let (process, address) =
            launch(self.home.path(), Some(self.address), &self.arguments).await?;
        ensure!(
            address == self.address,
            "PD's port {} was taken",
            self.address
        );
        self.process = process;
        Ok(())
    }

    /// Waits until the process exits on its own, and returns the end of its log. It must have
    /// failed.
    pub async fn failure(&mut self) -> anyhow::Result<String> {
        let status = self.process.wait(time_limit(STOP_TIMEOUT)).await?;
        ensure!(!status.success(), "pd-server ended without an error");
        Ok(self.process.log_tail())
    }

    /// Sends SIGTERM, and expects a clean exit within seconds and no errors in the log.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.process.stop(time_limit(STOP_TIMEOUT)).await?;
        self.process.check_no_complaints()
    }
}

impl Drop for PdServer {
    fn drop(&mut self) {
        process::keep_if_failing(&mut self.home);
    }
}

async fn launch(
    home: &Path,
    previous: Option<SocketAddr>,
    further: &[String],
) -> anyhow::Result<(Process, SocketAddr)> {
    let binary = binaries::pd_server()?;
    let mut address = previous.unwrap_or_else(ports::free_address);
    for _ in 0..PORT_ATTEMPTS {
        let data = home.join("data").display().to_string();
        let mut arguments = vec![
            "--data-dir".to_owned(),
            data,
            "--addr".to_owned(),
            address.to_string(),
        ];
        arguments.extend_from_slice(further);
        let mut process =
            Process::spawn("pd-server", &binary, &arguments, &home.join("server.log"))?;
        if until_listening(&mut process, address).await? {
            return Ok((process, address));
        }
        address = ports::free_address();
    }
    bail!("no free port in {PORT_ATTEMPTS} attempts")
}

/// Waits until a connection is accepted. Returns false if the process exited because the port was
/// taken.
async fn until_listening(process: &mut Process, address: SocketAddr) -> anyhow::Result<bool> {
    let mut ticks = process::ticks();
    loop {
        if let Some(end) = process.exit_status()? {
            let tail = process.log_tail();
            if tail.to_lowercase().contains("in use") {
                return Ok(false);
            }
            bail!(
                "pd-server ended with {} before it listened:\n{tail}",
                process::describe(end)
            );
        }
        if TcpStream::connect(address).await.is_ok() {
            return Ok(true);
        }
        if Instant::now() >= process.started() + time_limit(START_TIMEOUT) {
            bail!("pd-server does not listen in time:\n{}", process.log_tail());
        }
        ticks.tick().await;
    }
}
