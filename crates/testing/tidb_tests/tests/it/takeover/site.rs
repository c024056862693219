//! Three members of TiKV's PD, three waiting `pd-server`s, and three stores that know both.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{Process, TikvServer, binaries, free_address, last_document, pd_api};

use crate::blocking::{block_on, ctl, wait_until};

const SERVERS: usize = 3;

/// Three PD servers of one kind.
pub(super) struct PdGroup {
    // Declared before `home`: the processes must be dead before their directory is removed.
    members: Vec<Process>,
    program: PathBuf,
    flags: &'static [&'static str],
    client_addresses: [SocketAddr; SERVERS],
    peer_addresses: [SocketAddr; SERVERS],
    home: TempDir,
}

impl PdGroup {
    fn start(program: PathBuf, flags: &'static [&'static str]) -> PdGroup {
        let mut group = PdGroup {
            members: Vec::new(),
            program,
            flags,
            client_addresses: std::array::from_fn(|_| free_address()),
            peer_addresses: std::array::from_fn(|_| free_address()),
            home: TempDir::with_prefix("pd-group-").unwrap(),
        };

        group.restart();
        group
    }

    pub(super) fn kill(&mut self) {
        self.members.clear();
    }

    /// Kills all members, and starts them on their data. Returns when their ports are open.
    pub(super) fn restart(&mut self) {
        self.kill();
        self.members = (0..SERVERS).map(|index| self.spawn(index)).collect();

        for address in self.client_addresses {
            wait_until("PD listens", || {
                std::net::TcpStream::connect(address).is_ok()
            });
        }
    }

    /// Kills all members, and starts them without data.
    pub(super) fn restart_empty(&mut self) {
        self.kill();
        self.home = TempDir::with_prefix("pd-group-").unwrap();
        self.restart();
    }

    fn spawn(&self, index: usize) -> Process {
        let peers = self.peer_addresses.iter().enumerate();
        let initial_cluster = peers.map(|(index, address)| format!("pd{index}=http://{address}"));

        let mut command = Command::new(&self.program);
        command.current_dir(&self.home).args(self.flags);
        command.args([
            format!("--name=pd{index}"),
            format!("--data-dir=pd{index}"),
            format!("--client-urls=http://{}", self.client_addresses[index]),
            format!("--peer-urls=http://{}", self.peer_addresses[index]),
            format!(
                "--initial-cluster={}",
                Vec::from_iter(initial_cluster).join(",")
            ),
        ]);

        let log = self.home.path().join(format!("pd{index}.log"));
        Process::spawn_command("pd-server", command, &log).unwrap()
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.client_addresses[0]
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        self.client_addresses
            .map(|address| address.to_string())
            .into()
    }

    /// Returns `tikv-ctl` with `--pd` for this group, and these words.
    pub(super) fn ctl(&self, words: &str) -> Command {
        ctl(&self.endpoints(), words)
    }

    /// Returns whether PD gives a timestamp within some seconds.
    pub(super) fn serves(&self) -> bool {
        let output = self.ctl("--timeout 2s timestamp").output().unwrap();

        output.status.success()
    }
}

impl Drop for PdGroup {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.home.disable_cleanup(true);
            println!("kept {}", self.home.path().display());
        }
    }
}

/// Which way a cluster moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    TakeOver,
    HandBack,
}

pub(super) struct Site {
    pub(super) stores: Vec<TikvServer>,
    pub(super) tikv_pd: PdGroup,
    pub(super) own_pd: PdGroup,
}

impl Site {
    /// Returns when every region has three replicas. Store `n` has the label `zone=zn`.
    pub(super) fn start(tikv_pd_server: &Path) -> Site {
        let tikv_pd = PdGroup::start(tikv_pd_server.to_owned(), &[]);
        let own_pd = PdGroup::start(binaries::pd_server().unwrap(), &["--wait-for-init"]);
        let endpoints = [tikv_pd.endpoints(), own_pd.endpoints()].concat().join(",");

        let start_store = |index| {
            let builder = TikvServer::builder().pd_endpoints(&endpoints);
            let builder = builder.argument(format!("--labels=zone=z{index}"));
            block_on(builder.start()).unwrap()
        };
        let stores = (0..SERVERS).map(start_store).collect();

        block_on(pd_api::until_replicated(tikv_pd.address(), SERVERS)).unwrap();

        Site {
            stores,
            tikv_pd,
            own_pd,
        }
    }

    /// Returns the PD that has the cluster after a move.
    pub(super) fn destination(&self, direction: Move) -> &PdGroup {
        match direction {
            Move::TakeOver => &self.own_pd,
            Move::HandBack => &self.tikv_pd,
        }
    }

    pub(super) fn command(&self, direction: Move) -> Command {
        let words = match direction {
            Move::TakeOver => "take-over --from",
            Move::HandBack => "hand-back --to",
        };

        let mut command = self.own_pd.ctl(words);
        command.arg(self.tikv_pd.endpoints().join(","));
        command.arg("--wait=2m");
        command
    }

    /// Returns the result of a dry run.
    pub(super) fn rehearse(&self, direction: Move) -> Value {
        let mut command = self.command(direction);
        let output = command.args(["--json", "--dry-run"]).output().unwrap();

        last_document(&output.stdout).unwrap_or_else(|| panic!("{output:?}"))
    }

    /// Moves the cluster, and returns the result. Fails unless the command succeeds.
    #[track_caller]
    pub(super) fn complete(&self, direction: Move) -> Value {
        let output = self.command(direction).arg("--json").output().unwrap();
        assert!(output.status.success(), "{direction:?}: {output:?}");

        last_document(&output.stdout).unwrap_or_else(|| panic!("{output:?}"))
    }
}
