//! Machines with fixed directories and addresses, on which a test starts servers as an operator
//! does. All calls block.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Process, binaries, free_address, last_document, request};
use test_tools::tier::time_limit;
use tikv_client::RawClient;
use tokio::runtime::{Builder, Runtime};

use crate::clients;
use crate::ctl::Ctl;
use crate::failures::{eventually, text};
use crate::replicas::FIRST_REGIONS;

const KEYS: usize = 12;

pub(super) struct Machine {
    pub(super) dir: PathBuf,
    pub(super) addr: String,
    pub(super) status: String,
    pub(super) pd: String,
    pub(super) peer: String,
    pub(super) config: String,
    pub(super) environment: Vec<(&'static str, String)>,
    /// Whether it runs `pd-server` instead of `tikv-server`.
    pub(super) is_pd: bool,
    /// The flags after those for the directory and the addresses.
    pub(super) flags: String,
    process: Option<Process>,
    starts: usize,
}

impl Machine {
    pub(super) fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// Returns the output of the last start.
    pub(super) fn log(&self) -> String {
        self.process.as_ref().unwrap().log()
    }

    pub(super) fn readdress(&mut self) {
        [self.addr, self.status, self.pd, self.peer] = [(); 4].map(|()| free_address().to_string());
    }
}

pub(super) struct Site {
    pub(super) machines: Vec<Machine>,
    pub(super) runtime: Runtime,
    home: TempDir,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.home.disable_cleanup(std::thread::panicking());
        if std::thread::panicking() {
            println!(
                "kept {}\n{}",
                self.home.path().display(),
                self.ctl("--timeout 3s status").1
            );
        }
    }
}

impl Site {
    /// Returns `pds` machines for `pd-server`, followed by `servers` for `tikv-server`.
    pub(super) fn new(pds: usize, servers: usize) -> Site {
        let home = TempDir::with_prefix("tikv-site-").unwrap();
        let machine = |number: usize| {
            let [addr, status, pd, peer] = [(); 4].map(|()| free_address().to_string());
            Machine {
                dir: home.path().join(number.to_string()),
                addr,
                status,
                pd,
                peer,
                config: String::new(),
                environment: Vec::new(),
                is_pd: number < pds,
                flags: String::new(),
                process: None,
                starts: 0,
            }
        };
        Site {
            machines: (0..pds + servers).map(machine).collect(),
            runtime: new_runtime(),
            home,
        }
    }

    /// Returns machines for `tikv-server`, of which the first serves as a cluster of its own.
    pub(super) fn with_first_of(servers: usize) -> Site {
        let mut site = Site::new(0, servers);
        site.start_serving(0, "");
        site
    }

    /// Returns a healthy cluster of servers with embedded PD members, which has the keys.
    pub(super) fn joined(servers: usize) -> Site {
        let mut site = Site::new(0, servers);
        site.start_joined(servers);
        site
    }

    /// Returns a healthy cluster of three stores with separate PD members, which has the keys.
    pub(super) fn separate(pds: usize) -> Site {
        let mut site = Site::new(pds, 3);
        site.start_separate();
        site
    }

    /// Starts the first `count` machines as the manual does.
    pub(super) fn start_empty(&mut self, count: usize) {
        self.start_serving(0, "");
        for number in 1..count {
            self.start_serving(number, &format!("--join {}", self.machines[0].pd));
        }
    }

    /// Starts them like [`Site::start_empty`], and writes the keys.
    pub(super) fn start_joined(&mut self, count: usize) {
        self.start_empty(count);
        self.until_healthy();
        self.write("1");
    }

    /// Starts all `pd-server` machines as one initial cluster, and the others as its stores.
    pub(super) fn start_separate(&mut self) {
        let pds = self.machines.iter().filter(|it| it.is_pd).count();
        let named = (0..pds).map(|it| format!("pd{it}=http://{}", self.machines[it].peer));
        let initial = format!("--initial-cluster {}", named.collect::<Vec<_>>().join(","));
        let endpoints = format!("--pd-endpoints {}", self.pd_list(0..pds));
        for number in 0..self.machines.len() {
            self.start(number, if number < pds { &initial } else { &endpoints });
        }
        (pds..self.machines.len()).for_each(|it| self.until_serving(it));
        self.until_healthy();
        self.write("1");
    }

    pub(super) fn pd_list(&self, numbers: impl IntoIterator<Item = usize>) -> String {
        let addresses = numbers.into_iter().map(|it| self.machines[it].pd.as_str());
        addresses.collect::<Vec<_>>().join(",")
    }

    pub(super) fn start(&mut self, number: usize, flags: &str) {
        let (home, machine) = (self.home.path(), &mut self.machines[number]);
        assert!(machine.process.is_none(), "machine {number} runs");
        let config = home.join(format!("{number}.toml"));
        std::fs::write(&config, &machine.config).unwrap();
        let Machine {
            addr,
            status,
            pd,
            peer,
            ..
        } = &*machine;
        // With a capacity, the verdict does not depend on how full this machine's disk is.
        let store = format!("--addr {addr} --status-addr {status} --capacity 2GiB");
        let (program, addresses) = match (machine.is_pd, flags.contains("--pd-endpoints")) {
            (true, _) => (
                binaries::pd_server(),
                format!("--name pd{number} --client-urls http://{pd} --peer-urls http://{peer}"),
            ),
            (false, true) => (binaries::tikv_server(), store),
            (false, false) => (
                binaries::tikv_server(),
                format!("{store} --pd-addr {pd} --pd-peer-addr {peer}"),
            ),
        };
        let mut command = Command::new(program.unwrap());
        command
            .arg("--data-dir")
            .arg(&machine.dir)
            .arg("--config")
            .arg(config);
        command.args(addresses.split(' ').chain(flags.split_whitespace()));
        command.envs(machine.environment.iter().cloned());
        machine.starts += 1;
        let log = home.join(format!("{number}-{}.log", machine.starts));
        machine.process = Some(Process::spawn_command("a server", command, &log).unwrap());
        flags.clone_into(&mut machine.flags);
    }

    /// Starts a machine with the flags of its last start.
    pub(super) fn restart(&mut self, number: usize) {
        self.start(number, &self.machines[number].flags.clone());
    }

    pub(super) fn start_serving(&mut self, number: usize, flags: &str) {
        self.start(number, flags);
        self.until_serving(number);
    }

    pub(super) fn restart_serving(&mut self, number: usize) {
        self.restart(number);
        self.until_serving(number);
    }

    pub(super) fn kill(&mut self, number: usize) {
        self.machines[number].process = None;
    }

    /// Kills the server and removes its data directory.
    pub(super) fn wipe(&mut self, number: usize) {
        self.kill(number);
        std::fs::remove_dir_all(&self.machines[number].dir).unwrap();
    }

    /// Waits for the exit of a server, and returns its exit code and its output.
    pub(super) fn exit(&mut self, number: usize) -> (Option<i32>, String) {
        let machine = &mut self.machines[number];
        let status = self
            .runtime
            .block_on(machine.process().wait(time_limit(Duration::from_secs(25))));
        (
            status.unwrap().code(),
            machine.process.take().unwrap().log(),
        )
    }

    pub(super) fn stop(&mut self, number: usize) {
        self.machines[number].process().terminate().unwrap();
        let (code, log) = self.exit(number);
        assert_eq!(code, Some(0), "{log}");
    }

    /// Starts a server that must exit with `cause`, given once.
    pub(super) fn assert_rejected(&mut self, number: usize, flags: &str, cause: &str) {
        self.start(number, flags);
        let (code, log) = self.exit(number);
        assert_eq!(
            (code, log.matches(cause).count()),
            (Some(1), 1),
            "{cause}: {log}"
        );
    }

    pub(super) fn until(&self, what: &str, mut holds: impl FnMut() -> bool + Send) {
        // The condition may block on `self.runtime`, so the wait has a runtime of its own.
        let timer = new_runtime();
        timer.block_on(eventually(what, || {
            std::thread::scope(|scope| scope.spawn(&mut holds).join().unwrap())
        }));
    }

    /// Polls until `poll` has a result.
    pub(super) fn until_some<T: Send>(
        &self,
        what: &str,
        mut poll: impl FnMut() -> Option<T> + Send,
    ) -> T {
        let mut found = None;
        self.until(what, || {
            found = poll();
            found.is_some()
        });

        found.unwrap()
    }

    pub(super) fn until_serving(&mut self, number: usize) {
        let mut process = self.machines[number].process.take().unwrap();
        self.until(&format!("machine {number} serves"), || {
            assert_eq!(
                process.exit_status().unwrap(),
                None,
                "{}",
                process.log_tail()
            );
            self.http(&self.machines[number].status, "GET /ready?local", "")
                .0
                == 200
        });
        self.machines[number].process = Some(process);
    }

    pub(super) fn until_logged(&self, number: usize, words: &str) {
        self.until(words, || self.machines[number].log().contains(words));
    }

    pub(super) fn until_first_split(&self) {
        self.until("the first region is split", || {
            self.get("/regions")["count"] == FIRST_REGIONS
        });
    }

    /// Waits until the PD members that respond are those of these machines.
    pub(super) fn until_members(&self, numbers: &[usize]) {
        let goal = format!("the PD members are {numbers:?}");
        self.until(&goal, || self.members("answers") == numbers);
    }

    pub(super) fn until_healthy(&self) {
        self.until("the cluster is healthy", || self.ctl("status").0 == 0);
    }

    pub(super) fn until_status(&self, words: &str) {
        self.until(words, || self.ctl("status").1.contains(words));
    }

    /// Returns the status code, which is 0 without a response, and the body.
    pub(super) fn http(&self, address: &str, line: &str, body: &str) -> (u16, String) {
        let (method, path) = line.split_once(' ').unwrap();
        let response = request(address.parse().unwrap(), method, path, &[], body.as_bytes());
        self.runtime
            .block_on(response)
            .map_or((0, String::new()), |it| (it.status, it.body))
    }

    /// Sends a request to PD's API, which must succeed. `line` is a method and a short path.
    pub(super) fn api(&self, line: &str, body: &Value) -> Value {
        let line = line.replacen(' ', " /pd/api/v1", 1);
        let (code, text) = self.http(&self.running_pds()[0], &line, &body.to_string());
        assert_eq!(code, 200, "{line}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Returns the document at a short path of PD's API.
    pub(super) fn get(&self, path: &str) -> Value {
        self.api(&format!("GET {path}"), &Value::Null)
    }

    /// Returns the status code of a server's `/ready`.
    pub(super) fn ready_code(&self, number: usize) -> u16 {
        self.http(&self.machines[number].status, "GET /ready", "").0
    }

    pub(super) fn metrics(&self, number: usize) -> String {
        self.http(&self.machines[number].status, "GET /metrics", "")
            .1
    }

    /// Returns the value of a series, which is a name with all its labels, if a server has it.
    pub(super) fn metric(&self, number: usize, series: &str) -> Option<u64> {
        let metrics = self.metrics(number);
        let value = metrics.lines().find_map(|line| line.strip_prefix(series))?;
        Some(value.trim().parse().unwrap())
    }

    fn running_pds(&self) -> Vec<String> {
        let running = self.machines.iter().filter(|it| it.process.is_some());
        let with_pd = running.filter(|it| !it.flags.contains("--pd-endpoints"));
        with_pd.map(|it| it.pd.clone()).collect()
    }

    /// Runs `tikv-ctl` with the PD addresses of all running servers.
    pub(super) fn ctl(&self, words: &str) -> (i32, String) {
        ctl(&self.running_pds().join(","), words, "")
    }

    pub(super) fn ctl_with_input(&self, words: &str, input: &str) -> (i32, String) {
        ctl(&self.running_pds().join(","), words, input)
    }

    /// Returns the output of a command that must succeed.
    pub(super) fn run(&self, words: &str) -> String {
        let (code, output) = self.ctl(words);
        assert_eq!(code, 0, "{words}: {output}");
        output
    }

    /// Asserts that a command exits with code 1, and names `cause`.
    #[track_caller]
    pub(super) fn fails(&self, words: &str, cause: &str) {
        assert_exit(self.ctl(words), 1, cause);
    }

    /// Asserts that a command succeeds, and prints `expected`.
    #[track_caller]
    pub(super) fn prints(&self, words: &str, expected: &str) {
        assert_exit(self.ctl(words), 0, expected);
    }

    /// Restores a backup, whose checksum must match. Returns the output.
    pub(super) fn restore(&self, arguments: &str) -> String {
        let output = self.run(&format!("restore {arguments}"));
        assert!(output.contains("the checksum matches"), "{output}");
        output
    }

    /// Returns the command that restores a PD without data from these stores.
    pub(super) fn recover_from(&self, stores: &[usize]) -> String {
        let addresses = stores.iter().map(|number| &*self.machines[*number].status);
        let addresses = Vec::from_iter(addresses).join(",");
        format!("recover --yes --stores {addresses}")
    }

    /// Returns the result of a command, or null if it has none.
    pub(super) fn json(&self, words: &str) -> Value {
        let (_, output) = self.ctl(&format!("--json {words}"));

        last_document(output.as_bytes()).unwrap_or_default()
    }

    /// Returns the machines that PD lists as members with this field set, in order.
    pub(super) fn members(&self, field: &str) -> Vec<usize> {
        let members = self.json("members");
        let wanted = members
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it[field] == true);
        let urls: Vec<_> = wanted
            .map(|it| it["urls"][0].as_str().unwrap().to_owned())
            .collect();
        (0..self.machines.len())
            .filter(|it| urls.contains(&format!("http://{}", self.machines[*it].pd)))
            .collect()
    }

    pub(super) fn make_pd_leader(&self, number: usize) {
        self.until("the PD leadership has moved", || {
            let members = self.json("members");
            let url = format!("http://{}", self.machines[number].pd);
            let member = members
                .as_array()
                .into_iter()
                .flatten()
                .find(|it| it["urls"][0] == url);
            member.is_some_and(|it| {
                it["leads"] == true
                    || self
                        .ctl(&format!("members lead {}", it["name"].as_str().unwrap()))
                        .0
                        == 0
            })
        });
    }

    pub(super) fn store_id(&self, number: usize) -> u64 {
        let (_, body) = self.http(&self.machines[number].status, "GET /status", "");
        serde_json::from_str::<Value>(&body).unwrap()["store_id"]
            .as_u64()
            .unwrap()
    }

    /// Returns the id of the region that has a raw key.
    pub(super) fn region_id(&self, key: &str) -> u64 {
        self.until_some("PD knows the region", || {
            self.json(&format!("region --raw {key}"))["id"].as_u64()
        })
    }

    /// Splits the region of the raw key `inside` at another raw key.
    pub(super) fn split_raw(&self, inside: &str, key: &str) {
        let region_id = self.region_id(inside);
        self.run(&format!("split-region {region_id} --raw {key}"));
    }

    /// Splits the keys of [`Site::write`] into regions.
    pub(super) fn split(&self) {
        let keys = Vec::from_iter((1..KEYS).map(key).map(hex::encode));
        let response = self.api("POST /regions/split", &json!({ "split_keys": keys }));
        assert_eq!(response["processed-percentage"], 100);
    }

    pub(super) fn client(&self) -> Option<RawClient> {
        self.runtime
            .block_on(RawClient::new_with_config(
                self.running_pds(),
                clients::config(),
            ))
            .ok()
    }

    /// Sets all keys to `value`.
    pub(super) fn write(&self, value: &str) {
        self.until("a write succeeds", || {
            let pairs = (0..KEYS).map(|it| (key(it), value.to_owned()));
            self.client()
                .is_some_and(|it| self.runtime.block_on(it.batch_put(pairs)).is_ok())
        });
    }

    /// Writes raw values of 1 MiB that do not compress.
    pub(super) fn write_mib(&self, prefix: &str, count: usize) {
        let client = self.client().unwrap();
        for number in 0..count {
            let value = clients::incompressible(1 << 20);
            self.until("a write succeeds", || {
                let put = client.put(format!("{prefix}{number}"), value.clone());
                self.runtime.block_on(put).is_ok()
            });
        }
    }

    /// Asserts that all keys have `value`.
    pub(super) fn assert_values(&self, value: &str) {
        let found = self.until_some("a read succeeds", || {
            let client = self.client()?;
            self.runtime
                .block_on(client.batch_get((0..KEYS).map(key)))
                .ok()
        });
        let values: Vec<_> = clients::texts(found)
            .into_iter()
            .map(|(_, text)| text)
            .collect();
        assert_eq!(values, [value; KEYS]);
    }

    pub(super) fn timestamp(&self) -> u64 {
        self.until_some("PD gives a timestamp", || {
            self.json("--timeout 2s timestamp")["timestamp"].as_u64()
        })
    }
}

fn new_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns the output of a program that must succeed.
#[track_caller]
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Copies a directory with all that it holds.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    output_of(Command::new("cp").arg("-a").arg(from).arg(to));
}

fn key(number: usize) -> String {
    format!("k{number:02}")
}

/// Asserts that a command has exited with `expected_code`, and has printed `expected`.
#[track_caller]
pub(super) fn assert_exit((code, output): (i32, String), expected_code: i32, expected: &str) {
    assert_eq!(code, expected_code, "{output}");
    assert!(output.contains(expected), "{output}");
}

pub(crate) fn ctl_command(pd: &str, words: &str) -> Command {
    let ctl = Ctl { pd: pd.to_owned() };
    ctl.command(&Vec::from_iter(words.split(' ')))
}

/// Runs `tikv-ctl`, and returns its exit code and its output.
pub(super) fn ctl(pd: &str, words: &str, input: &str) -> (i32, String) {
    let mut child = ctl_command(pd, words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The command may exit without reading.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), text(&output))
}
