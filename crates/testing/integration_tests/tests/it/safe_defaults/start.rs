//! What a server refuses at its start, founding, and the manual's way to a secure cluster.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use test_case::test_case;
use test_cluster::{Addresses, PdServer, Process, TikvServer, binaries, get, until};

use crate::ctl::Ctl;
use crate::failures::{eventually, text};
use crate::pages::{block_with, blocks};

const DEPLOYMENT: &str = include_str!("../../../../../../docs/operate/deployment.md");

/// The permission bits of the group and of all other users.
const NOT_THE_OWNER: u32 = 0o077;

#[derive(Clone, Copy)]
enum Server {
    Tikv,
    Pd,
}

/// Runs `--config-check`, which opens no port.
fn check_config(server: Server, file: &str, flags: &[&str]) -> Output {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    fs::write(home.path().join("server.toml"), file).unwrap();

    let program = match server {
        Server::Tikv => binaries::tikv_server(),
        Server::Pd => binaries::pd_server(),
    };
    let mut command = Command::new(program.unwrap());
    command.args(["--config=server.toml", "--config-check"]);

    command.args(flags).current_dir(&home).output().unwrap()
}

#[track_caller]
fn assert_fails_with(output: &Output, words: &str) {
    let said = text(output);

    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(words), "{said}");
}

#[test_case(Server::Tikv, "pd.initial_cluster = ['a:1']", "pd.initial-cluster"; "store")]
#[test_case(Server::Tikv, "schedule.max-store-downtime = '1h'", "schedule.max-store-down-time"; "embedded pd")]
#[test_case(Server::Pd, "data_dir = 'data'", "data-dir"; "separate pd")]
fn unknown_setting_fails_the_check(server: Server, file: &str, meant: &str) {
    let output = check_config(server, file, &[]);

    assert_fails_with(&output, &format!("did you mean {meant}?"));
}

#[test_case(Server::Tikv, "--status-addr=192.0.2.1:20180"; "store")]
#[test_case(Server::Pd, "--peer-urls=http://192.0.2.1:2380"; "separate pd")]
fn plain_text_beyond_loopback_needs_a_choice(server: Server, address: &str) {
    assert_fails_with(&check_config(server, "", &[address]), "--insecure");

    let with_flag = check_config(server, "", &[address, "--insecure"]);
    assert!(with_flag.status.success(), "{}", text(&with_flag));

    let with_setting = check_config(server, "security.insecure = true", &[address]);
    assert!(with_setting.status.success(), "{}", text(&with_setting));
}

async fn is_ready(status: SocketAddr) -> bool {
    let response = get(status, "/ready").await;
    response.is_ok_and(|response| response.status == 200)
}

/// Every single server beyond loopback waits like the one with the flag.
#[test_case("--wait-for-init"; "single server")]
#[test_case("--initial-cluster=PD"; "initial cluster")]
#[test_case("--join=PD"; "joins itself")]
#[tokio::test]
async fn empty_server_founds_its_cluster_only_on_init(flag: &str) {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let addresses = Addresses::unused();
    let pd = addresses.pd.to_string();

    let mut flags = addresses.listen_flags();
    flags.push(format!("--data-dir={}", home.path().join("data").display()));
    flags.push(flag.replace("PD", &pd));

    let program = binaries::tikv_server().unwrap();
    let log = home.path().join("server.log");
    let start = || Process::spawn("a server", &program, &flags, &log).unwrap();

    let mut server = start();
    until("the server waits or serves", async || {
        server.log().contains("run: tikv-ctl init") || is_ready(addresses.status).await
    })
    .await;
    assert!(!is_ready(addresses.status).await, "{}", server.log_tail());

    let said = Ctl { pd }.says(&["init"]);
    assert!(said.contains("founded cluster"), "{said}");
    until("it serves", async || is_ready(addresses.status).await).await;

    // A cluster that exists needs no further `init`.
    server.kill().unwrap();
    let _restarted = start();
    until("it serves again", async || is_ready(addresses.status).await).await;
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());

    paths.filter(|path| path.is_dir()).collect()
}

/// Gives a directory and its subdirectories the mode that the usual umask would.
fn open_to_all(dir: &Path) {
    for path in subdirectories(dir).into_iter().chain([dir.to_owned()]) {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
}

#[track_caller]
fn assert_subdirectories_are_private(dir: &Path) {
    let paths = subdirectories(dir);
    assert!(!paths.is_empty(), "{} has no data", dir.display());

    for path in paths {
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & NOT_THE_OWNER, 0, "{}", path.display());
    }
}

#[tokio::test]
async fn data_of_a_store_is_private_in_an_open_directory() {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let mount_point = home.path().join("data");
    fs::create_dir(&mount_point).unwrap();
    open_to_all(&mount_point);

    let mut server = TikvServer::builder().start_in(home).await.unwrap();
    server.stop().await.unwrap();
    assert_subdirectories_are_private(&mount_point);

    // An earlier release has left them so.
    open_to_all(&mount_point);
    server.restart().await.unwrap();
    server.stop().await.unwrap();
    assert_subdirectories_are_private(&mount_point);
}

#[tokio::test]
async fn data_of_a_separate_pd_is_private_in_an_open_directory() {
    let mut pd = PdServer::start().await.unwrap();
    pd.kill().unwrap();
    assert_subdirectories_are_private(&pd.data_dir());

    open_to_all(&pd.data_dir());
    pd.restart().await.unwrap();
    assert_subdirectories_are_private(&pd.data_dir());
}

/// The manual's machines, as addresses on loopback, each with a home directory.
struct Machines {
    /// The operator's directory. It holds that of each machine.
    home: TempDir,
    ports: Addresses,
}

impl Machines {
    const HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];

    /// Stands in for `scp`: it copies files to a directory that has the name of its last argument.
    const SCP: &str = r#"scp() {
        for target; do :; done
        mkdir -p "$target"
        while [ $# -gt 1 ]; do cp -p "$1" "./$target"; shift; done
    }"#;

    /// Replaces the manual's hosts, ports and data directory with those of this test.
    fn localize(&self, manual_text: &str) -> String {
        let ports = [
            (":2379", self.ports.pd),
            (":2380", self.ports.pd_peer),
            (":20160", self.ports.store),
            (":20180", self.ports.status),
        ];

        // A free port may begin like one of the manual's, so the new ones are marked until the end.
        let mut local_text = manual_text.to_owned();
        for (port, address) in ports {
            local_text = local_text.replace(port, &format!("@{}", address.port()));
        }

        local_text
            .replace('@', ":")
            .replace("10.0.0.", "127.0.0.")
            .replace("/var/lib/tikv", "data")
    }

    fn directory_of(&self, host: &str) -> PathBuf {
        self.home.path().join(format!("{host}:"))
    }

    /// Runs a command of the manual in the operator's directory.
    fn run(&self, line: &str) -> Output {
        let ctl = binaries::tikv_ctl().unwrap();
        let inherited_path = std::env::var("PATH").unwrap_or_default();
        let path = format!("{}:{inherited_path}", ctl.parent().unwrap().display());

        let script = format!("{}\n{}", Machines::SCP, self.localize(line));
        let mut shell = Command::new("/bin/sh");
        shell.args(["-e", "-c", &script]).env("PATH", path);

        shell.current_dir(&self.home).output().unwrap()
    }

    #[track_caller]
    fn run_to_success(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", text(&output));

        text(&output)
    }

    /// Runs the manual's command for the first machine on `host`.
    fn start_server(&self, host: &str, line: &str) -> Process {
        let line = self.localize(line).replace(Machines::HOSTS[0], host);
        let directory = self.directory_of(host);

        let mut command = Command::new(binaries::tikv_server().unwrap());
        command.args(line.split(' ').skip(1));
        command.current_dir(&directory);

        // With a capacity, the verdict does not depend on how full this machine's disk is.
        command.arg("--capacity=2GiB");

        Process::spawn_command("a server", command, &directory.join("server.log")).unwrap()
    }
}

#[tokio::test]
async fn five_commands_give_three_machines_tls_roles_and_encryption() {
    let block = block_with(DEPLOYMENT, "sh", "cert create-cluster");
    let commands = Vec::from_iter(block.lines().filter(|line| !line.starts_with('#')));
    let [create_secrets, copy, start, init, status] = commands[..] else {
        panic!("the manual has {} commands", commands.len());
    };

    let machines = Machines {
        home: TempDir::with_prefix("tikv-test-").unwrap(),
        ports: Addresses::unused(),
    };
    let config = machines.localize(blocks(DEPLOYMENT, "toml")[0]);
    fs::write(machines.home.path().join("tikv.toml"), config).unwrap();

    machines.run_to_success(create_secrets);
    machines.run_to_success(copy);
    let _servers = Machines::HOSTS.map(|host| machines.start_server(host, start));

    // A valid certificate is not enough to found the cluster.
    machines.run_to_success("tikv-ctl cert create-client app");
    let as_app =
        |words: &str| machines.run(&init.replace(" init", &format!(" --cert-name app {words}")));
    assert_fails_with(&as_app("init"), "permission denied");

    machines.run_to_success(init);
    eventually("the cluster is healthy", || {
        machines.run(status).status.success()
    })
    .await;

    // Nor is it enough to write.
    assert_fails_with(&as_app("txn put greeting hello"), "permission denied");

    machines.run_to_success(&init.replace(" init", " access grant app write"));
    let write = as_app("txn put greeting hello");
    assert!(write.status.success(), "{}", text(&write));

    for host in Machines::HOSTS {
        let data_keys = machines.directory_of(host).join("data/DATA-KEYS");
        assert!(data_keys.exists(), "{host} does not encrypt");
    }

    // The secrets of a cluster are never replaced.
    assert_fails_with(&machines.run(create_secrets), "choose another --dir");
}
