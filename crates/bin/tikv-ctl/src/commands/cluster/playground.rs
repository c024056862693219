//! `tikv-ctl playground`: a local test cluster whose servers are child processes that end with this
//! program.
//!
//! 1. The data and log of every server are in one directory. A temporary directory is removed on
//!    exit.
//! 2. The cluster is announced only when all servers are ready and every region is fully
//!    replicated, so that it survives the loss of one of three servers from then on.
//! 3. A server that exits, for example because the user killed it, is reported and restarted.
//! 4. Terminal signals reach only this program, which stops the servers in order and waits for
//!    them.

mod secure;
mod signals;
mod tidb;

use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use runtime::{Instant, Runtime};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::secure::Secrets;
use crate::commands::cluster::verdict;
use crate::connect::status::{Request, Status};
use crate::flags::{PlaygroundArgs, Style, Target};
use crate::print_notice;

/// Interval at which the servers are polled.
const PAUSE: Duration = Duration::from_millis(100);
/// Timeout for the cluster to become ready.
const READY_MAX: Duration = Duration::from_secs(60);
/// Delay before a server that has exited is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// Timeout for the servers to stop.
const STOP_MAX: Duration = Duration::from_secs(20);
/// Number of log lines shown when a server fails to start.
const SHOWN_LINES: usize = 8;

/// The ports of one server.
struct Ports {
    clients: u16,
    status: u16,
    api: u16,
    /// The client and peer ports of its embedded PD member.
    pd: u16,
    pd_peers: u16,
}

/// Number of servers that embed a PD member.
const PD_MEMBERS: u16 = 3;

impl PlaygroundArgs {
    fn ports(&self, number: u16) -> Ports {
        match self.first_port {
            None => Ports {
                clients: 20_160 + number,
                status: 20_180 + number,
                api: 20_280 + number,
                pd: 2379 + 10 * number,
                pd_peers: 2380 + 10 * number,
            },
            Some(first) => Ports {
                clients: first + 1 + 2 * number,
                status: first + 2 + 2 * number,
                // After the ports of TiDB.
                api: first + 26 + number,
                // After the store and status ports of 9 servers.
                pd: first + if number == 0 { 0 } else { 18 + number },
                pd_peers: first + 21 + number,
            },
        }
    }

    fn program(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = match &self.programs {
            Some(dir) => dir.clone(),
            None => {
                let own =
                    std::env::current_exe().context("failed to locate the tikv-ctl binary")?;
                own.parent().unwrap_or(Path::new(".")).to_owned()
            }
        };
        let program = dir.join(name);
        ensure!(
            program.is_file(),
            "{} not found; pass its directory with --programs, or run \
             `cargo xtask playground` in a clone",
            program.display()
        );
        Ok(program)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Tidb,
    Store,
    /// A `pd-server`, which is ready as soon as it responds.
    StandalonePd,
}

/// The command line of one server.
struct Plan {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    /// Address and path of its readiness probe.
    ready: (String, &'static str),
    role: Role,
}

impl Plan {
    fn spawn(&self) -> anyhow::Result<Child> {
        let output = File::options().create(true).append(true).open(&self.log);
        let output = output.with_context(|| self.log.display().to_string())?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        // Use a separate process group, so that Ctrl-C reaches only the playground.
        let child = command.process_group(0).spawn();
        child.with_context(|| format!("failed to start {}", self.program.display()))
    }
}

/// One child process.
struct Server {
    plan: Plan,
    child: Child,
    ended: Option<Instant>,
}

impl Server {
    fn is_ready(&self, target: &Target) -> bool {
        let (addr, path) = &self.plan.ready;
        let response =
            Status::new(target, addr).and_then(|server| server.send(&Request::Get, path));
        matches!(response, Ok(Ok(_)))
    }

    /// Returns the exit status if the process has exited since the last call.
    fn has_ended(&mut self, now: Instant) -> anyhow::Result<Option<String>> {
        if self.ended.is_some() {
            return Ok(None);
        }
        let status = self
            .child
            .try_wait()
            .context("failed to poll a server process")?;
        self.ended = status.map(|_| now);
        Ok(status.map(|status| status.to_string()))
    }

    fn last_lines(&self) -> String {
        let log = std::fs::read(&self.plan.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n")
    }
}

struct Playground {
    servers: Vec<Server>,
    target: Target,
    /// `None` unless the playground is secure.
    secrets: Option<Secrets>,
    runtime: Runtime,
    stop: Arc<AtomicBool>,
}

impl Drop for Playground {
    /// Kills the servers that still run after a stop timeout or an error.
    fn drop(&mut self) {
        for server in &mut self.servers {
            // The process may have exited already.
            let _ = server.child.kill();
            let _ = server.child.wait();
        }
    }
}

/// Starts a cluster and runs it until a signal ends it.
pub(crate) async fn run(
    args: &PlaygroundArgs,
    style: Style,
    target: &Target,
) -> anyhow::Result<()> {
    let stop = signals::stop_flag()?;

    let (dir, _removed) = match &args.data_dir {
        Some(dir) => (dir.clone(), None),
        None => {
            let new =
                TempDir::with_prefix("tikv-playground-").context("failed to create a directory")?;
            (new.path().to_owned(), Some(new))
        }
    };
    std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
    let dir = std::path::absolute(dir)?;
    let count = servers(args, &dir);
    let pd_members = match has_standalone_pd(&dir) {
        true => 1,
        false => count.min(PD_MEMBERS),
    };
    let target = Target {
        pd: (0..pd_members)
            .map(|number| addr(args.ports(number).pd))
            .collect(),
        ..target.clone()
    };

    let secrets = Secrets::prepare(&dir, args.secure)?;
    let target = match &secrets {
        Some(secrets) => secrets.as_admin(target),
        None => target,
    };
    let tidb = args.tidb_plan(&target.pd, &dir, secrets.as_ref())?;

    let mut playground = Playground {
        servers: Vec::new(),
        target,
        secrets,
        runtime: Runtime::system("playground", 1).context("failed to start a thread")?,
        stop,
    };
    playground.start(args, count, &dir)?;
    if args.secure && playground.until_ready().await? {
        playground.enforce_roles().await?;
    }
    if let Some(tidb) = tidb
        && playground.until_ready().await?
    {
        print_notice("starting TiDB");
        playground.add(tidb)?;
    }
    if playground.until_ready().await? {
        let addresses = match style.json {
            true => playground.document(args, &dir).to_string(),
            false => playground.welcome(args, &dir),
        };

        // On a closed output, `crate::print` would exit and leave the servers running.
        writeln!(std::io::stdout(), "{addresses}").context("failed to print the addresses")?;
        playground.watch().await?;
    }
    playground.end().await
}

fn ensure_free(address: &str) -> anyhow::Result<()> {
    ensure!(
        TcpListener::bind(address).is_ok(),
        "{address} is in use: stop the process that uses it, or choose other ports with --first-port"
    );
    Ok(())
}

fn addr(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns whether the cluster in this directory has a standalone PD, as older versions created it.
fn has_standalone_pd(dir: &Path) -> bool {
    dir.join("pd").exists()
}

/// Returns the number of servers to start, which includes every server that has data in `dir`.
fn servers(args: &PlaygroundArgs, dir: &Path) -> u16 {
    let known = (1..=9).filter(|number| dir.join(format!("tikv-{number}")).exists());
    args.servers.max(known.max().unwrap_or(0))
}

impl Playground {
    fn start(&mut self, args: &PlaygroundArgs, count: u16, dir: &Path) -> anyhow::Result<()> {
        let plan = |name: String, program: &Path, flags: Vec<(&str, String)>, ready, role| {
            let data_dir = dir.join(&name).display().to_string();
            let flags = flags.into_iter().chain([("--data-dir", data_dir)]);
            Plan {
                program: program.to_owned(),
                arguments: flags
                    .flat_map(|(flag, value)| [flag.to_owned(), value])
                    .collect(),
                log: dir.join(format!("{name}.log")),
                ready,
                role,
                name,
            }
        };
        let mut plans = Vec::new();
        if has_standalone_pd(dir) {
            let at = self.target.pd[0].clone();
            let ready = (at.clone(), "/pd/api/v1/version");
            let (program, flags) = (args.program("pd-server")?, vec![("--addr", at)]);
            plans.push(plan(
                "pd".to_owned(),
                &program,
                flags,
                ready,
                Role::StandalonePd,
            ));
        }
        let program = args.program("tikv-server")?;
        for number in 0..count {
            let ports = args.ports(number);
            let status = addr(ports.status);
            let mut flags = vec![
                ("--addr", addr(ports.clients)),
                ("--status-addr", status.clone()),
                ("--api-addr", addr(ports.api)),
            ];
            let own = addr(ports.pd);
            let others = self.target.pd.iter().filter(|at| **at != own).cloned();
            let others = others.collect::<Vec<_>>().join(",");
            if has_standalone_pd(dir) {
                flags.push(("--pd-endpoints", self.target.pd[0].clone()));
            } else if number >= PD_MEMBERS {
                // All servers start at once, so with `--join` it could find too few PD members and
                // add an extra one.
                flags.push(("--pd-endpoints", others));
            } else if number > 0 || dir.join("tikv-1").exists() {
                // The first server needs `--join` if its own PD member was removed.
                flags.push(("--join", others));
            }
            if !has_standalone_pd(dir) && number < PD_MEMBERS {
                flags.push(("--pd-addr", own));
                flags.push(("--pd-peer-addr", addr(ports.pd_peers)));
            }
            if let Some(secrets) = &self.secrets {
                flags.push(("--config", secrets.server_config().display().to_string()));
            }
            let name = format!("tikv-{}", number + 1);
            plans.push(plan(name, &program, flags, (status, "/ready"), Role::Store));
        }
        let own = |plan: &Plan| {
            let pairs = plan.arguments.chunks(2).filter(|pair| pair[0] != "--join");
            let pairs = pairs.filter(|pair| pair[0] != "--pd-endpoints");
            pairs.map(|pair| pair[1].clone()).collect::<Vec<_>>()
        };
        let words: Vec<String> = plans.iter().flat_map(own).collect();
        for address in words.iter().filter(|word| word.starts_with("127.0.0.1:")) {
            ensure_free(address)?;
        }
        plans.into_iter().try_for_each(|plan| self.add(plan))
    }

    fn add(&mut self, plan: Plan) -> anyhow::Result<()> {
        self.servers.push(Server {
            child: plan.spawn()?,
            plan,
            ended: None,
        });
        Ok(())
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Waits until the cluster is ready. Returns false if the user stops it first.
    async fn until_ready(&mut self) -> anyhow::Result<bool> {
        let began = self.runtime.clock.now();
        loop {
            let now = self.runtime.clock.now();
            for server in &mut self.servers {
                if let Some(how) = server.has_ended(now)? {
                    let (name, log_tail) = (&server.plan.name, server.last_lines());
                    bail!("{name} exited: {how}. End of its log:\n{log_tail}");
                }
            }
            if self.is_stopped() {
                return Ok(false);
            }
            let waiting = self.servers.iter().find(|it| !it.is_ready(&self.target));
            let stores = self
                .servers
                .iter()
                .filter(|it| it.plan.role == Role::Store)
                .count();
            let missing = match waiting {
                Some(server) => format!("{} is not ready", server.plan.name),
                None if verdict::fetch(&self.target).is_replicated(stores) => return Ok(true),
                None => "some regions lack replicas".to_owned(),
            };
            if now - began >= READY_MAX {
                let dir = self.servers[0].plan.log.parent().unwrap_or(Path::new("."));
                bail!(
                    "{missing} after {READY_MAX:?}; the logs are in {}",
                    dir.display()
                );
            }
            self.runtime.timer.sleep(PAUSE).await;
        }
    }

    /// Waits until all servers of a secure playground enforce the roles. PD rejects the change
    /// while a server is slow to respond.
    async fn enforce_roles(&self) -> anyhow::Result<()> {
        let Some(secrets) = &self.secrets else {
            return Ok(());
        };
        let deadline = self.runtime.clock.now() + READY_MAX;

        while let Err(error) = secrets.enforce_roles(&self.target) {
            if self.is_stopped() {
                break;
            }
            if self.runtime.clock.now() >= deadline {
                return Err(error.context("failed to enforce the roles"));
            }
            self.runtime.timer.sleep(PAUSE).await;
        }
        Ok(())
    }

    fn scheme(&self) -> &'static str {
        if self.secrets.is_some() {
            "https"
        } else {
            "http"
        }
    }

    fn dashboard(&self) -> String {
        format!("{}://{}/dashboard/", self.scheme(), self.target.pd[0])
    }

    fn api_url(&self, args: &PlaygroundArgs) -> String {
        format!("{}://{}/v1", self.scheme(), addr(args.ports(0).api))
    }

    fn document(&self, args: &PlaygroundArgs, dir: &Path) -> Value {
        let servers = self
            .servers
            .iter()
            .filter(|server| server.plan.role == Role::Store);
        let servers = servers.zip(0..).map(|(server, number)| {
            json!({
                "name": server.plan.name,
                "pid": server.child.id(),
                "status_addr": server.plan.ready.0,
                "api_addr": addr(args.ports(number).api),
                "log": server.plan.log,
            })
        });
        json!({
            "pd": self.target.pd[0],
            "pds": self.target.pd,
            "dashboard": self.dashboard(),
            "api": self.api_url(args),
            "tidb": args.tidb.as_ref().map(|_| addr(args.tidb_ports()[0])),
            "data_dir": dir,
            "servers": servers.collect::<Vec<_>>(),
        })
    }

    fn welcome(&self, args: &PlaygroundArgs, dir: &Path) -> String {
        // Use the path this program was started with, because it may not be on `PATH`.
        let own = logger::shell_word(&std::env::args().next().unwrap_or_default());
        let call = self.target.call().replacen("tikv-ctl", &own, 1);
        let (pd, sql) = (self.target.pd.join(","), args.tidb_welcome());
        let scheme = self.scheme();
        let security = self
            .secrets
            .as_ref()
            .map(Secrets::welcome)
            .unwrap_or_default();
        let servers = self
            .servers
            .iter()
            .filter(|server| server.plan.role == Role::Store);
        let servers = servers.map(|server| {
            let (name, status) = (&server.plan.name, &server.plan.ready.0);
            let pid = server.child.id();
            format!("  {name}   pid {pid}, status page: {scheme}://{status}/status\n")
        });
        let (servers, dashboard): (String, _) = (servers.collect(), self.dashboard());
        let api = self.api_url(args);
        let data = match args.data_dir {
            Some(_) => format!("Data and logs stay in {}.", dir.display()),
            None => format!(
                "Data and logs are in {} until exit; --data-dir keeps them.",
                dir.display()
            ),
        };
        format!(
            "The cluster is ready. Clients connect to {pd}\n\n{servers}\n\
             {security}{sql}\
             Dashboard:        {dashboard}\n\
             HTTP API:         {api}/kv\n\
             Write and read:   {call} txn put hello world; {call} txn get hello\n\
             Look around:      {call} status; {call} regions\n\
             Kill a server to watch a failover: it is restarted after 5 s.\n\n\
             {data} Ctrl-C stops everything."
        )
    }

    /// Restarts servers that exit, until the user stops the playground.
    async fn watch(&mut self) -> anyhow::Result<()> {
        while !self.is_stopped() {
            let now = self.runtime.clock.now();
            for server in &mut self.servers {
                if let Some(how) = server.has_ended(now)? {
                    let (name, delay) = (&server.plan.name, RESTART_DELAY.as_secs());
                    print_notice(&format!(
                        "{name} exited: {how}. Restarting it in {delay} s."
                    ));
                }
                if server
                    .ended
                    .is_some_and(|ended| now - ended >= RESTART_DELAY)
                {
                    server.child = server.plan.spawn()?;
                    server.ended = None;
                    let (name, pid) = (&server.plan.name, server.child.id());
                    print_notice(&format!("{name} restarted: pid {pid}"));
                }
            }
            self.runtime.timer.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Stops each process before those that it depends on.
    async fn end(&mut self) -> anyhow::Result<()> {
        print_notice("stopping");
        for role in [Role::Tidb, Role::Store, Role::StandalonePd] {
            let began = self.runtime.clock.now();
            let all = self.servers.iter_mut();
            let mut group: Vec<&mut Server> =
                all.filter(|server| server.plan.role == role).collect();
            let running = group.iter_mut().filter(|server| server.ended.is_none());
            for server in running {
                // The process may have exited meanwhile.
                let _ = kill_process(Pid::from_child(&server.child), Signal::TERM);
            }
            loop {
                let now = self.runtime.clock.now();
                for server in group.iter_mut() {
                    server.has_ended(now)?;
                }
                let Some(late) = group.iter().find(|server| server.ended.is_none()) else {
                    break;
                };
                if now - began >= STOP_MAX {
                    bail!(
                        "{} did not stop in {STOP_MAX:?} and was killed. Its log ends with:\n{}",
                        late.plan.name,
                        late.last_lines()
                    );
                }
                self.runtime.timer.sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}
