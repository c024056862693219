//! Moves the stores under a TiDB from a separate PD to embedded members, without PD's data, as
//! after the loss of that PD.

use std::process::Command;

use test_cluster::{PdServer, Process, TikvServer, binaries, free_address};

use crate::blocking::{block_on, ctl, wait_until};
use crate::dataset::{self, COLUMNS, Dataset};
use crate::tidb::Tidb;

const STORES: usize = 3;

fn wait_until_healthy(pd_endpoints: &[String]) {
    // The exit code 3 means that this machine's disk is low on space, and nothing else.
    wait_until("the cluster is healthy", || {
        let output = ctl(pd_endpoints, "status").output().unwrap();
        matches!(output.status.code(), Some(0 | 3))
    });
}

/// Starts a stopped store with an embedded PD member at `pd_endpoint`.
fn start_with_member(store: &TikvServer, pd_endpoint: &str, first_member: &str) -> Process {
    let mut command = Command::new(binaries::tikv_server().unwrap());
    command.arg("--data-dir").arg(store.data_dir());
    command.arg(format!("--addr={}", store.client_address()));
    command.arg(format!("--status-addr={}", store.status_address()));
    command.arg(format!("--pd-addr={pd_endpoint}"));
    command.arg(format!("--pd-peer-addr={}", free_address()));
    if pd_endpoint != first_member {
        command.args(["--join", first_member]);
    }

    let log = store.config_file().with_file_name("embedded.log");
    Process::spawn_command("tikv-server", command, &log).unwrap()
}

#[test]
fn tidb_keeps_its_tables_when_the_stores_leave_their_pd() {
    let Some(program) = test_tools::skip::program("TIDB_SERVER") else {
        return;
    };

    let mut old_pd = block_on(PdServer::start()).unwrap();
    let old_endpoints = [old_pd.address().to_string()];
    let start_store = |_| {
        let builder = TikvServer::builder().pd_endpoints(&old_endpoints[0]);
        block_on(builder.start()).unwrap()
    };
    let mut stores = Vec::from_iter((0..STORES).map(start_store));

    let mut tidb = Tidb::start(&program, &old_endpoints, "");
    let mut sql = tidb.connect();
    let dataset = Dataset::generate(0, 1000);
    sql.run(&format!("create table t {COLUMNS}"));
    sql.run(&dataset.insert_statement("t"));
    sql.run("create table serial (id int primary key auto_increment) auto_id_cache 1");
    sql.run("insert into serial values (), (), ()");
    let ts_before = sql.current_ts();
    wait_until("every region has three replicas", || {
        let listing = ctl(&old_endpoints, "regions --unhealthy").output().unwrap();
        String::from_utf8_lossy(&listing.stdout).contains("(0 found)")
    });

    drop(tidb);
    for store in &mut stores {
        block_on(store.stop()).unwrap();
    }
    block_on(old_pd.stop()).unwrap();

    let endpoints = Vec::from_iter(stores.iter().map(|_| free_address().to_string()));
    let mut processes = Vec::new();
    for (store, endpoint) in stores.iter().zip(&endpoints) {
        processes.push(start_with_member(store, endpoint, &endpoints[0]));
    }
    wait_until("every server asks for a recovery", || {
        let asks = |process: &Process| process.log().contains("tikv-ctl recover");
        processes.iter().all(asks)
    });

    let statuses = Vec::from_iter(
        stores
            .iter()
            .map(|store| store.status_address().to_string()),
    );
    let recover = format!("recover --yes --stores {}", statuses.join(","));
    for command in [recover.as_str(), "recover --resume-scheduling"] {
        let output = ctl(&endpoints, command).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    wait_until_healthy(&endpoints);

    let mut tidb = Tidb::start(&program, &endpoints, "");
    let mut sql = tidb.connect();
    assert!(sql.current_ts() > ts_before);
    dataset.assert_matches("t", &sql.run(&dataset::select_all("t")));

    // DDL and the allocator of ids elect their owners through etcd keys, which were lost.
    sql.run("alter table t add index (v(8))");
    sql.run("admin check table t");
    sql.run("insert into serial values (), (), ()");
    assert_eq!(sql.number("select count(*) from serial"), 6);
}
