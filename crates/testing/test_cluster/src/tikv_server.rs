//! One `tikv-server` process with its own data directory and addresses.
//!
//! A server is ready when its status server says so; nothing here sleeps for a fixed time. A
//! restart keeps the directory and the addresses, as an operator's would.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use test_tools::tier::time_limit;
use tokio::time::Instant;

use crate::process::{self, Process};
use crate::{Addresses, FixedPorts, Trust, binaries, http, ports, resources};

/// Timeout for a server to become ready. The target is 1 s; this allows for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often other ports are tried when the first are taken.
const PORT_ATTEMPTS: usize = 5;

/// The flags and configuration of a server to start.
#[derive(Debug, Default)]
pub struct ServerBuilder {
    pd_endpoints: Option<String>,
    config: String,
    arguments: Vec<String>,
    environment: Vec<(&'static str, OsString)>,
    trust: Option<Trust>,
    program: Option<(PathBuf, Option<String>)>,
    one_region: bool,
    has_api: bool,
    fixed_addresses: Option<Addresses>,
}

impl ServerBuilder {
    /// Uses an external PD instead of the embedded one.
    #[must_use]
    pub fn pd_endpoints(mut self, endpoints: impl Into<String>) -> Self {
        self.pd_endpoints = Some(endpoints.into());
        self
    }

    /// Joins the cluster of another server, with an embedded PD member if PD still needs one.
    #[must_use]
    pub fn join(self, other: &TikvServer) -> Self {
        self.argument("--join")
            .argument(other.pd_endpoints().join(","))
    }

    /// Adds TOML to its configuration file.
    #[must_use]
    pub fn config(mut self, toml: &str) -> Self {
        self.config.push_str(toml);
        self.config.push('\n');
        self
    }

    /// Keeps all keys in one region, for tests that name that region in every request.
    #[must_use]
    pub fn one_region(mut self) -> Self {
        self.one_region = true;
        self
    }

    /// Serves the HTTP API.
    #[must_use]
    pub fn with_api(mut self) -> Self {
        self.has_api = true;
        self
    }

    /// Listens on the fixed ports of server `index` (0 to 2) instead of on free ones. Servers 1 and
    /// 2 join server 0.
    #[must_use]
    pub fn fixed_ports(mut self, ports: &FixedPorts, index: u16) -> Self {
        let [store, status, pd, pd_peer] = ports.addresses(index);
        self.fixed_addresses = Some(Addresses {
            store,
            status,
            pd,
            pd_peer,
        });
        if index == 0 {
            return self;
        }
        let [_, _, first_pd, _] = ports.addresses(0);
        self.argument("--join").argument(first_pd.to_string())
    }

    /// Adds a flag or its value.
    #[must_use]
    pub fn argument(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds environment variables.
    #[must_use]
    pub fn environment(mut self, variables: Vec<(&'static str, OsString)>) -> Self {
        self.environment.extend(variables);
        self
    }

    /// Expects its status port to be encrypted.
    #[must_use]
    pub fn trust(mut self, trust: Trust) -> Self {
        self.trust = Some(trust);
        self
    }

    /// Starts another program, which takes the flags of `tikv-server` after the subcommand
    /// `command`.
    #[must_use]
    pub fn program(mut self, program: PathBuf, command: &str) -> Self {
        self.program = Some((program, Some(command.to_owned())));
        self
    }

    /// Starts this `tikv-server` binary instead of the one built from the sources.
    #[must_use]
    pub fn installed(mut self, server: PathBuf) -> Self {
        self.program = Some((server, None));
        self
    }

    /// Starts on an empty data directory and waits until it is ready.
    pub async fn start(self) -> anyhow::Result<TikvServer> {
        let home = TempDir::with_prefix("tikv-test-").context("create a directory")?;
        self.start_in(home).await
    }

    /// Starts on the data that `home` holds: see [`TikvServer::copy_home`].
    pub async fn start_in(self, home: TempDir) -> anyhow::Result<TikvServer> {
        let (process, addresses, ready_after) = launch(&self, home.path(), None).await?;
        Ok(TikvServer {
            builder: self,
            home,
            process,
            addresses,
            ready_after,
        })
    }
}

/// The addresses of one start of a server.
#[derive(Clone, Copy, Debug)]
struct Ports {
    listen: Addresses,
    api: Option<SocketAddr>,
}

impl Ports {
    fn choose(builder: &ServerBuilder) -> Ports {
        if let Some(listen) = builder.fixed_addresses {
            return Ports { listen, api: None };
        }

        let listen = Addresses {
            store: ports::free_address(),
            status: ports::free_address(),
            pd: ports::free_address(),
            // Any free port, bound on demand.
            pd_peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        };
        let api = builder.has_api.then(ports::free_address);
        Ports { listen, api }
    }
}

/// A running `tikv-server`. Dropping it kills it and removes its data.
#[derive(Debug)]
pub struct TikvServer {
    // Declared before `home`: the process must be dead before its directory is removed.
    process: Process,
    builder: ServerBuilder,
    home: TempDir,
    addresses: Ports,
    ready_after: Duration,
}

impl TikvServer {
    /// Starts a server with an embedded PD and the default configuration.
    pub async fn start() -> anyhow::Result<TikvServer> {
        TikvServer::builder().start().await
    }

    /// Returns a builder for a server with another configuration.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::default()
    }

    /// Returns the address of the `tikvpb.Tikv` service.
    pub fn client_address(&self) -> SocketAddr {
        self.addresses.listen.store
    }

    /// Returns the address of the status server.
    pub fn status_address(&self) -> SocketAddr {
        self.addresses.listen.status
    }

    /// Returns the address of the HTTP API. Panics without [`ServerBuilder::with_api`].
    pub fn api_address(&self) -> SocketAddr {
        self.addresses.api.expect("the server has the HTTP API")
    }

    /// Returns the client address of its embedded PD member.
    pub fn pd_address(&self) -> SocketAddr {
        self.addresses.listen.pd
    }

    /// Returns the PD endpoints, in the format that clients take.
    pub fn pd_endpoints(&self) -> Vec<String> {
        match &self.builder.pd_endpoints {
            Some(endpoints) => endpoints.split(',').map(str::to_owned).collect(),
            None => vec![self.addresses.listen.pd.to_string()],
        }
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.home.path())
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the time from the last start of the process until `/ready` succeeded.
    pub fn ready_after(&self) -> Duration {
        self.ready_after
    }

    /// Returns the current resident memory.
    pub fn resident_bytes(&self) -> anyhow::Result<u64> {
        resources::resident_bytes(self.process.pid())
    }

    /// Returns the whole log.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Returns the path of the configuration file.
    pub fn config_file(&self) -> PathBuf {
        config_file(self.home.path())
    }

    /// Waits until the resident memory is at most `bytes_max`. Fails after 30 s.
    pub async fn until_resident_below(&self, bytes_max: u64) -> anyhow::Result<()> {
        resources::until_resident_below(self.process.pid(), bytes_max).await
    }

    /// Returns the peak resident memory since the start.
    pub fn peak_resident_bytes(&self) -> anyhow::Result<u64> {
        resources::peak_resident_bytes(self.process.pid())
    }

    /// Returns the last lines of the log.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Fails if the server has exited or logged an error.
    pub fn check_healthy(&mut self) -> anyhow::Result<()> {
        self.process.check_running()?;
        self.process.check_no_complaints()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill()
    }

    /// Sends SIGTERM without waiting for the exit.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        self.process.terminate()
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.process.pause()
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.process.resume()
    }

    /// Waits for the process to exit on its own.
    pub async fn wait(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        self.process.wait(timeout).await
    }

    /// Sends SIGTERM, and expects a clean exit within seconds and no errors in the log.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.check_healthy()?;

        self.process.stop(time_limit(STOP_TIMEOUT)).await?;
        self.process.check_no_complaints()
    }

    /// Starts it again after [`TikvServer::kill`] or [`TikvServer::stop`], on the same data.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.process.exit_status()?.is_some(),
            "tikv-server is still running"
        );
        let (process, addresses, ready_after) =
            launch(&self.builder, self.home.path(), Some(self.addresses)).await?;
        self.process = process;
        self.addresses = addresses;
        self.ready_after = ready_after;
        Ok(())
    }

    /// Copies the server's files into a new directory. The server should be stopped.
    pub fn copy_home(&self) -> anyhow::Result<TempDir> {
        let copy = TempDir::with_prefix("tikv-test-").context("create a directory")?;
        copy_directory(&self.data_dir(), &data_dir(copy.path()))?;
        Ok(copy)
    }
}

impl Drop for TikvServer {
    fn drop(&mut self) {
        process::keep_if_failing(&mut self.home);
    }
}

pub(crate) fn data_dir(home: &Path) -> PathBuf {
    home.join("data")
}

fn config_file(home: &Path) -> PathBuf {
    home.join("config.toml")
}

fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Starts a process, retrying with other ports if they are taken, and waits until it is ready.
async fn launch(
    builder: &ServerBuilder,
    home: &Path,
    previous: Option<Ports>,
) -> anyhow::Result<(Process, Ports, Duration)> {
    let binary = match &builder.program {
        Some((program, _)) => program.clone(),
        None => binaries::tikv_server()?,
    };
    let choose = || Ports::choose(builder);
    let mut addresses = previous.unwrap_or_else(choose);
    for _ in 0..PORT_ATTEMPTS {
        // A server may have written changes into its file: a restart keeps them.
        if previous.is_none() {
            let written = std::fs::write(config_file(home), configuration(builder));
            written.context("write the configuration")?;
        }
        let mut command = Command::new(&binary);
        command.args(arguments(builder, home, &addresses));
        command.envs(builder.environment.iter().cloned());
        let mut process = Process::spawn_command("tikv-server", command, &home.join("server.log"))?;
        match until_ready(
            &mut process,
            addresses.listen.status,
            "/ready?local",
            builder.trust.as_ref(),
        )
        .await?
        {
            Some(ready_after) => return Ok((process, addresses, ready_after)),
            None => addresses = choose(),
        }
    }
    bail!("no free ports in {PORT_ATTEMPTS} attempts")
}

fn configuration(builder: &ServerBuilder) -> String {
    const SECTION: &str = "[pd.embedded]\n";
    const ONE_REGION: &str = "[pd.embedded]\nseparate-keyspaces = false\n";
    let config = &builder.config;
    match (builder.one_region, config.contains(SECTION)) {
        (false, _) => config.clone(),
        (true, true) => config.replace(SECTION, ONE_REGION),
        (true, false) => format!("{config}{ONE_REGION}"),
    }
}

/// Waits until `path` returns 200. Returns `None` if the process exited because an address was
/// taken.
pub(crate) async fn until_ready(
    process: &mut Process,
    status: SocketAddr,
    path: &str,
    trust: Option<&Trust>,
) -> anyhow::Result<Option<Duration>> {
    let started = process.started();
    let mut ticks = process::ticks();
    loop {
        if let Some(end) = process.exit_status()? {
            let tail = process.log_tail();
            if tail.to_lowercase().contains("in use") {
                return Ok(None);
            }
            bail!(
                "the server ended with {} before it was ready:\n{tail}",
                process::describe(end)
            );
        }
        let response = match trust {
            None => http::get(status, path).await,
            Some(trust) => trust.get(status, path).await,
        };
        match response {
            Ok(response) if response.status == 200 => return Ok(Some(started.elapsed())),
            // The server is not listening yet, or not ready.
            _ => {}
        }
        if Instant::now() >= started + time_limit(START_TIMEOUT) {
            bail!(
                "not ready after {:?}:\n{}",
                started.elapsed(),
                process.log_tail()
            );
        }
        ticks.tick().await;
    }
}

fn arguments(builder: &ServerBuilder, home: &Path, addresses: &Ports) -> Vec<String> {
    let program = builder.program.iter();
    let command = program.filter_map(|(_, command)| command.clone());
    let flags = [
        ("--config", config_file(home).display().to_string()),
        ("--data-dir", data_dir(home).display().to_string()),
        ("--addr", addresses.listen.store.to_string()),
        ("--status-addr", addresses.listen.status.to_string()),
    ]
    .into_iter()
    .flat_map(|(flag, value)| [flag.to_owned(), value]);
    let mut arguments: Vec<String> = command.chain(flags).collect();
    match &builder.pd_endpoints {
        Some(endpoints) => arguments.extend(["--pd-endpoints".to_owned(), endpoints.clone()]),
        None => {
            arguments.extend(["--pd-addr".to_owned(), addresses.listen.pd.to_string()]);
            arguments.extend([
                "--pd-peer-addr".to_owned(),
                addresses.listen.pd_peer.to_string(),
            ]);
        }
    }
    if let Some(api) = addresses.api {
        arguments.extend(["--api-addr".to_owned(), api.to_string()]);
    }
    arguments.extend(builder.arguments.iter().cloned());
    arguments
}
