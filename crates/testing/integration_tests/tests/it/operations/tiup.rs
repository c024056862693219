//! TiUP on these programs: the real `tiup playground`, and the commands and requests of
//! `tiup cluster` 1.16, which itself needs SSH and systemd.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::{Process, binaries};
use test_tools::skip::{self, Missing};

use super::site::{Site, output_of};
use crate::failures::eventually;

const PDS: usize = 3;
const STORES: usize = 4;

#[test]
fn deploy_checks_the_configuration_files() {
    let home = TempDir::with_prefix("tikv-test-").unwrap();
    let check = |program: PathBuf, config: &str, more: &[&str]| {
        // TiUP skips the check of a program whose help lacks the flag.
        assert!(output_of(Command::new(&program).arg("--help")).contains("config-check"));

        std::fs::write(home.path().join("server.toml"), config).unwrap();
        let mut command = Command::new(program);
        command.args(["--config-check", "--config=server.toml"]);

        let output = command.args(more).current_dir(&home).output().unwrap();
        output.status.success()
    };

    let pd = || binaries::pd_server().unwrap();
    assert!(check(pd(), "replication.location-labels = ['zone']", &[]));
    assert!(!check(pd(), "replication.max-replicas = 0", &[]));

    let store = || binaries::tikv_server().unwrap();
    let store_flags = ["--pd", "", "--data-dir", "data"];
    assert!(check(
        store(),
        "server.labels = { zone = 'a' }",
        &store_flags
    ));
    assert!(!check(store(), "storage.api-version = 7", &store_flags));
}

/// Starts a cluster with the flags of TiUP's start scripts.
fn start_as_the_scripts_do() -> Site {
    let mut site = Site::new(PDS, STORES);

    let named = (0..PDS).map(|number| format!("pd{number}=http://{}", site.machines[number].peer));
    let initial_cluster = Vec::from_iter(named).join(",");
    let endpoints = site.pd_list(0..PDS);

    for number in 0..PDS + STORES {
        let machine = &mut site.machines[number];
        let log_file = machine.dir.with_extension("log");

        let flags = if machine.is_pd {
            format!(
                "--advertise-client-urls=http://{} --advertise-peer-urls=http://{} \
                 --initial-cluster={initial_cluster}",
                machine.pd, machine.peer
            )
        } else {
            let profiling = "prof:true,prof_active:false".to_owned();
            machine.environment.push(("MALLOC_CONF", profiling));

            format!(
                "--advertise-addr {} --advertise-status-addr {} --pd-endpoints {endpoints}",
                machine.addr, machine.status
            )
        };
        site.start(
            number,
            &format!("{flags} --log-file={}", log_file.display()),
        );
    }

    for number in PDS..PDS + STORES {
        site.until_serving(number);
    }
    site.until_healthy();
    site
}

/// Returns the store of a machine as `display` lists it, or null.
fn listed_store(site: &Site, number: usize) -> Value {
    let listing = site.get("/stores?state=0&state=1&state=2");
    let mut stores = listing["stores"].as_array().unwrap().iter();

    let entry = stores.find(|entry| entry["store"]["address"] == *site.machines[number].addr);
    entry.map_or(Value::Null, |entry| entry["store"].clone())
}

/// TiUP reads this series, and fails without it.
fn leader_count(site: &Site, number: usize) -> u64 {
    let series = r#"tikv_raftstore_region_count{type="leader"}"#;
    site.metric(number, series).unwrap()
}

fn until_ready(site: &Site, number: usize) {
    for line in ["GET /pd/ping", "GET /pd/api/v2/ready"] {
        site.until(line, || {
            site.http(&site.machines[number].pd, line, "").0 == 200
        });
    }
}

fn restart_pd(site: &mut Site, number: usize) {
    let name = format!("pd{number}");
    let leader = |site: &Site| site.http(&site.machines[number].pd, "GET /pd/api/v1/leader", "");

    site.make_pd_leader(number);
    site.api(
        &format!("POST /members/name/{name}"),
        &json!({ "leader-priority": 0 }),
    );
    site.api("POST /leader/resign", &Value::Null);
    site.until("another member leads", || {
        let (code, body) = leader(site);
        code == 200 && serde_json::from_str::<Value>(&body).unwrap()["name"] != *name
    });

    site.stop(number);
    site.restart(number);
    until_ready(site, number);
    site.until_healthy();
}

fn restart_store(site: &mut Site, number: usize) {
    let store_id = &listed_store(site, number)["id"];

    let eviction = json!({ "name": "evict-leader-scheduler", "store_id": store_id });
    site.api("POST /schedulers", &eviction);
    site.until("the store leads nothing", || {
        leader_count(site, number) == 0
    });

    site.stop(number);
    site.restart_serving(number);

    let end = format!("DELETE /schedulers/evict-leader-scheduler-{store_id}");
    site.api(&end, &Value::Null);
    site.until_healthy();
}

#[test]
fn display_reload_scale_in_and_prune_have_their_effects() {
    let mut site = start_as_the_scripts_do();
    site.write("1");

    // `display` and `check --cluster`.
    assert!(site.get("/version")["version"].is_string());
    assert!(site.get("/cluster")["id"].is_u64());
    assert!(site.get("/config")["pd-server"]["dashboard-address"].is_string());
    assert_eq!(site.get("/config/replicate")["location-labels"], "");
    assert_eq!(site.get("/regions/check/miss-peer")["count"], 0);
    assert_eq!(listed_store(&site, PDS)["state_name"], "Up");

    // `reload`, `upgrade` and `patch`, for one server of each kind.
    restart_pd(&mut site, 1);
    let busiest = (PDS..PDS + STORES).max_by_key(|number| leader_count(&site, *number));
    restart_store(&mut site, busiest.unwrap());

    // `scale-in` and `prune` of a store.
    let last_store = PDS + STORES - 1;
    let store_id = listed_store(&site, last_store)["id"].take();
    site.api(&format!("DELETE /store/{store_id}"), &Value::Null);
    site.until("the store is a tombstone", || {
        listed_store(&site, last_store)["state_name"] == "Tombstone"
    });

    site.api("DELETE /stores/remove-tombstone", &Value::Null);
    assert_eq!(listed_store(&site, last_store), Value::Null);

    // `scale-in` of a member.
    site.make_pd_leader(0);
    site.api("DELETE /members/name/pd2", &Value::Null);
    site.exit(2);
    assert_eq!(site.get("/members")["members"].as_array().unwrap().len(), 2);

    site.assert_values("1");
}

/// `tiup playground` in network and process namespaces of its own, because it opens a port on all
/// interfaces, and its servers would outlive a SIGKILL.
struct Playground {
    process: Process,
    program: PathBuf,
    home: TempDir,
}

impl Playground {
    const NAMESPACES: [&str; 4] = ["--net", "--pid", "--fork", "--kill-child"];

    fn start(tiup: &Path) -> Playground {
        let home = TempDir::with_prefix("tikv-test-").unwrap();
        let program = tiup.with_file_name("tiup-playground");

        // With an empty mirror in a directory, TiUP needs no network.
        let mirror = home.path().join("mirror");
        output_of(
            Playground::configure(Command::new(tiup), &home)
                .args(["mirror", "init"])
                .arg(&mirror),
        );
        std::fs::create_dir_all(home.path().join("bin")).unwrap();
        std::fs::copy(mirror.join("root.json"), home.path().join("bin/root.json")).unwrap();

        let mut command = Playground::configure(Command::new("unshare"), &home);
        command.args(Playground::NAMESPACES);
        command.args(["sh", "-c", r#"ip link set lo up && exec "$0" "$@""#]);
        command.arg(&program).args(["v8.5.5", "--tag=test"]);
        command.args(["--mode=tikv-slim", "--without-monitor", "--pd=3", "--kv=3"]);
        command
            .arg("--pd.binpath")
            .arg(binaries::pd_server().unwrap());
        command
            .arg("--kv.binpath")
            .arg(binaries::tikv_server().unwrap());

        let log = home.path().join("playground.log");
        Playground {
            process: Process::spawn_command("tiup-playground", command, &log).unwrap(),
            program,
            home,
        }
    }

    fn configure(mut command: Command, home: &TempDir) -> Command {
        command.env("TIUP_HOME", home.path());
        command.env("TIUP_MIRRORS", home.path().join("mirror"));
        command
    }

    /// Returns a command that runs in the playground's network.
    fn inside(&self, program: &Path) -> Command {
        let mut command = Playground::configure(Command::new("nsenter"), &self.home);
        command.args(["--net", "--target", &self.process.pid().to_string()]);

        command.arg(program);
        command
    }

    fn ctl(&self) -> Command {
        self.inside(&binaries::tikv_ctl().unwrap())
    }

    /// Waits until the playground has announced PD, and PD has this many stores.
    async fn until_stores(&self, count: usize) {
        eventually("the stores have joined", || {
            self.process.log().contains("PD Endpoints") && {
                let output = self.ctl().args(["--json", "status"]).output().unwrap();
                let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
                report["servers"] == count
            }
        })
        .await;
    }
}

#[tokio::test]
async fn playground_serves_and_scales_out() {
    let Some(tiup) = skip::program("TIUP") else {
        return;
    };

    let probe = Command::new("unshare")
        .args(Playground::NAMESPACES)
        .args(["ip", "link"])
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return skip::skip(Missing::Program("unshare and ip, as root"));
    }

    let playground = Playground::start(&tiup);
    playground.until_stores(3).await;
    output_of(playground.ctl().args(["txn", "put", "greeting", "hello"]));

    let mut scale_out = playground.inside(&playground.program);
    output_of(scale_out.args(["--tag=test", "scale-out", "--kv=1"]));
    playground.until_stores(4).await;

    assert_eq!(
        output_of(playground.ctl().args(["txn", "get", "greeting"])),
        "hello\n"
    );
}
