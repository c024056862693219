//! The three servers that a run starts itself, with TLS, encryption and a memory limit, and the
//! faults that it injects into them.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use test_cluster::{Addresses, Process, binaries};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::access::Access;
use super::cgroup::Cgroup;
use crate::flags::OwnServers;
use crate::load::Problem;
use crate::plan::Step;
use crate::state::{Directory, remove_directory};

const SERVERS: u16 = 3;
const PORTS_EACH: u16 = 4;

// The exit codes of `tikv-ctl status`.
const HEALTHY: i32 = 0;
const DEGRADED: i32 = 3;
const AT_RISK: i32 = 4;

/// The exit codes for a cluster that tolerates the loss of any one server.
const REDUNDANT: &[i32] = &[HEALTHY, DEGRADED];
/// The exit codes for a cluster in which all data is available.
const AVAILABLE: &[i32] = &[HEALTHY, DEGRADED, AT_RISK];

const STOP_TIME_MAX: Duration = Duration::from_mins(5);
/// A replacement needs a copy of all data.
const HEALING_TIME_MAX: Duration = Duration::from_hours(2);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A killed server stays down until its leaders have certainly been replaced.
const DOWNTIME: Duration = Duration::from_secs(5);

struct Server {
    // Declared before `cgroup`, which can be removed only without a process.
    life: Mutex<Life>,
    cgroup: Option<Cgroup>,
    home: PathBuf,
    addresses: Addresses,
    arguments: Vec<String>,
}

struct Life {
    program: PathBuf,
    /// `None` while the run keeps the server down.
    process: Option<Process>,
    reported_kills: u64,
}

impl Server {
    fn start(&self) -> anyhow::Result<()> {
        let mut life = self.life.lock();

        let mut command = match &self.cgroup {
            Some(cgroup) => cgroup.command(&life.program),
            None => Command::new(&life.program),
        };

        // After Ctrl-C, the servers must still serve the last operations.
        command.args(&self.arguments).process_group(0);

        let log = self.home.join("server.log");
        life.process = Some(Process::spawn_command("a server", command, &log)?);
        Ok(())
    }

    async fn stop(&self) -> anyhow::Result<()> {
        let process = self.life.lock().process.take();

        match process {
            Some(mut process) => process.stop(STOP_TIME_MAX).await,
            None => Ok(()),
        }
    }

    fn kill(&self) {
        drop(self.life.lock().process.take());
    }

    /// Returns why the server has exited, if it has and the run has not stopped it.
    fn unexpected_exit(&self) -> Option<(Problem, String)> {
        let mut life = self.life.lock();
        let error = life.process.as_mut()?.check_running().err()?;

        let kills = self.cgroup.as_ref().map_or(0, Cgroup::kills);
        let has_new_kill = kills > life.reported_kills;
        life.reported_kills = kills;

        let home = self.home.display();
        if has_new_kill {
            let description = format!("{home} was killed for lack of memory");
            Some((Problem::OutOfMemory, description))
        } else {
            Some((Problem::Exit, format!("{home}: {error}")))
        }
    }
}

/// Dropping it kills the servers.
pub(crate) struct Servers {
    pub(crate) access: Access,
    servers: Vec<Server>,
}

impl Servers {
    /// Starts the servers as `next_step` needs them, on the data that they have.
    pub(crate) async fn start(
        directory: &Directory,
        settings: &OwnServers,
        next_step: Step,
    ) -> anyhow::Result<Servers> {
        let program = match &settings.released_server {
            Some(released) if next_step <= Step::Upgrade => fs::canonicalize(released)
                .with_context(|| format!("there is no program {}", released.display()))?,
            _ => binaries::tikv_server()?,
        };

        let secrets = directory.path("secrets");
        create_secrets(&secrets)?;
        let config = directory.path("server.toml");
        fs::write(&config, config_text(&secrets, settings))?;

        let pd_of = |number| addresses(settings, number).pd.to_string();
        let mut servers = Vec::new();

        for number in 0..SERVERS {
            let home = directory.path(&format!("server-{}", number + 1));
            fs::create_dir_all(&home)?;

            let addresses = addresses(settings, number);
            let mut arguments = addresses.listen_flags();
            arguments.push(format!("--config={}", config.display()));
            arguments.push(format!("--data-dir={}", home.join("data").display()));
            if number > 0 {
                let earlier = Vec::from_iter((0..number).map(pd_of));
                arguments.push(format!("--join={}", earlier.join(",")));
            }

            let name = format!("soak-{}-{number}", std::process::id());
            let cgroup = match settings.memory.bytes() {
                0 => None,
                bytes => Some(Cgroup::create(settings.cgroup.as_deref(), &name, bytes)?),
            };

            let life = Life {
                program: program.clone(),
                process: None,
                reported_kills: 0,
            };
            servers.push(Server {
                life: Mutex::new(life),
                cgroup,
                home,
                addresses,
                arguments,
            });
        }

        let tls_files = ["ca.pem", "admin.pem", "admin-key.pem"];
        let access = Access {
            pd: Vec::from_iter((0..SERVERS).map(pd_of)).join(","),
            keyspace: None,
            tls_files: Some(tls_files.map(|name| secrets.join(name))),
            log: directory.path("tikv-ctl.log"),
        };

        let servers = Servers { access, servers };
        servers.start_processes(next_step).await?;
        Ok(servers)
    }

    async fn start_processes(&self, next_step: Step) -> anyhow::Result<()> {
        // An interrupted replacement may have left the last server without a store.
        let (_, others) = self.last_and_others();
        let (started, exit_codes) = if next_step == Step::Replacement {
            (others, AVAILABLE)
        } else {
            (&self.servers[..], REDUNDANT)
        };

        started.iter().try_for_each(Server::start)?;

        self.until_status(exit_codes, || {
            match started.iter().find_map(Server::unexpected_exit) {
                Some((_, description)) => Err(anyhow::anyhow!(description)),
                None => Ok(()),
            }
        })
        .await
    }

    fn last_and_others(&self) -> (&Server, &[Server]) {
        self.servers.split_last().expect("there are three servers")
    }

    pub(crate) fn status_addresses(&self) -> Vec<String> {
        let addresses = self.servers.iter().map(|server| server.addresses.status);

        addresses.map(|address| address.to_string()).collect()
    }

    /// Returns the size of a server's SSTs and blob files, also of those that it no longer uses.
    pub(crate) fn data_file_bytes(&self, number: usize) -> u64 {
        let database = self.servers[number].home.join("data/db");

        // The server deletes files meanwhile, and a new one has no database yet.
        let entries = fs::read_dir(database).into_iter().flatten().flatten();
        let data_files = entries.filter(|entry| {
            let path = entry.path();
            path.extension()
                .is_some_and(|extension| extension == "sst" || extension == "blob")
        });

        let sizes = data_files.filter_map(|entry| Some(entry.metadata().ok()?.len()));
        sizes.sum()
    }

    /// Starts the servers again that have exited by themselves, and returns why each has.
    pub(crate) fn restart_exited(&self) -> anyhow::Result<Vec<(Problem, String)>> {
        let mut exits = Vec::new();

        for server in &self.servers {
            if let Some(exit) = server.unexpected_exit() {
                exits.push(exit);
                server.start()?;
            }
        }
        Ok(exits)
    }

    /// Restarts one server after another with the current program.
    pub(crate) async fn upgrade(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            server.stop().await?;

            server.life.lock().program = binaries::tikv_server()?;
            server.start()?;
            self.until_healed().await?;
        }
        Ok(())
    }

    /// Kills one server after another, and so also the PD leader.
    pub(crate) async fn kill_each(&self) -> anyhow::Result<()> {
        for server in &self.servers {
            server.kill();
            sleep_until(Instant::now() + DOWNTIME).await;

            server.start()?;
            self.until_healed().await?;
        }
        Ok(())
    }

    /// Destroys the last server, and fills an empty one at its addresses.
    pub(crate) async fn replace_last(&self) -> anyhow::Result<()> {
        let (server, _) = self.last_and_others();
        let address = server.addresses.store.to_string();

        server.kill();
        let data = server.home.join("data");
        spawn_blocking(move || remove_directory(&data)).await??;
        sleep_until(Instant::now() + DOWNTIME).await;

        let stores = self.access.ask(&["store"]).await?;
        let mut stores = stores.as_array().into_iter().flatten();
        if stores.any(|store| store["address"] == address.as_str() && store["state"] != "Offline") {
            let words = ["decommission", "--destroyed", &address];
            self.access.run(&words).await?;
        }

        server.start()?;
        self.until_healed().await
    }

    pub(crate) async fn stop(&self) -> anyhow::Result<()> {
        let stops = self.servers.iter().map(Server::stop);

        futures::future::try_join_all(stops).await.map(drop)
    }

    async fn until_healed(&self) -> anyhow::Result<()> {
        self.until_status(REDUNDANT, || Ok(())).await
    }

    /// Waits until `tikv-ctl status` exits with one of these codes, or `check` fails.
    async fn until_status(
        &self,
        exit_codes: &[i32],
        check: impl Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + HEALING_TIME_MAX;

        loop {
            sleep_until(Instant::now() + POLL_INTERVAL).await;
            check()?;

            let output = self.access.output(&["status"]).await?;
            if output
                .status
                .code()
                .is_some_and(|code| exit_codes.contains(&code))
            {
                return Ok(());
            }

            let report = String::from_utf8_lossy(&output.stdout);
            ensure!(
                Instant::now() < deadline,
                "the cluster stays unhealthy:\n{report}"
            );
        }
    }
}

fn addresses(settings: &OwnServers, number: u16) -> Addresses {
    let first_port = settings.first_port + number * PORTS_EACH;
    let at = |offset: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, first_port + offset));

    Addresses {
        store: at(0),
        status: at(1),
        pd: at(2),
        pd_peer: at(3),
    }
}

/// Creates the certificates and the master key, unless an earlier start has.
fn create_secrets(secrets: &Path) -> anyhow::Result<()> {
    if secrets.exists() {
        return Ok(());
    }

    let staged = secrets.with_extension("staged");
    remove_directory(&staged)?;
    fs::create_dir(&staged)?;

    let commands: [&[&str]; 4] = [
        &["cert", "create-ca", "--dir", "."],
        &["cert", "create-node", "127.0.0.1", "--dir", "."],
        &["cert", "create-client", "admin", "--dir", "."],
        &["encryption", "create-key", "master.key"],
    ];
    for words in commands {
        let mut command = Command::new(fs::canonicalize(binaries::tikv_ctl()?)?);
        let output = command.args(words).current_dir(&staged).output()?;

        ensure!(output.status.success(), "tikv-ctl {words:?}: {output:?}");
    }

    Ok(fs::rename(staged, secrets)?)
}

fn config_text(secrets: &Path, settings: &OwnServers) -> String {
    // A JSON string is a TOML string too.
    let quoted = |name| serde_json::Value::from(secrets.join(name).to_string_lossy());

    let mut lines = vec![
        format!("security.ca-path = {}", quoted("ca.pem")),
        format!("security.cert-path = {}", quoted("node.pem")),
        format!("security.key-path = {}", quoted("node-key.pem")),
        "security.encryption.data-encryption-method = 'aes256-ctr'".to_owned(),
        "security.encryption.allow-plaintext-backups = true".to_owned(),
        "security.encryption.master-key.type = 'file'".to_owned(),
        format!(
            "security.encryption.master-key.path = {}",
            quoted("master.key")
        ),
    ];
    lines.extend_from_slice(&settings.config);
    lines.join("\n")
}
