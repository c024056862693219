//! TiDB, TiCDC and a log backup go to this project's PD and back, with TPC-C under each.
//!
//! 1. Under TiKV's PD, the cluster gets a placement policy, a resource group, a changefeed, a log
//!    backup, TPC-C's tables and a full backup.
//! 2. Twice, the test stops the clients, moves the cluster, starts them, and runs TPC-C.
//! 3. The changefeed's target must equal the cluster, and BR must restore a time between the moves.

use std::path::PathBuf;
use std::time::Duration;

use runtime::Clock;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_cluster::pd_api;
use test_tools::mysql::Connection;
use test_tools::skip::program;

use super::site::{Move, Site};
use crate::blocking::{block_on, wait_until};
use crate::br::Br;
use crate::ticdc::Ticdc;
use crate::tidb::Tidb;
use crate::tpcc::{self, DATABASE, Tpcc, digests};

const UNAVAILABLE_MAX: Duration = Duration::from_secs(60);

/// The payments of each run of TPC-C.
const PAYMENTS: u64 = 200;

struct Programs {
    tidb: PathBuf,
    ticdc: PathBuf,
    go_tpc: PathBuf,
    /// Has the files of TiCDC and BR.
    home: TempDir,
}

impl Programs {
    fn start_clients(&self, pd_endpoints: &[String]) -> Clients {
        let mut tidb = Tidb::start(&self.tidb, pd_endpoints, "");
        let sql = tidb.connect();
        let ticdc = Ticdc::start(&self.ticdc, pd_endpoints, self.home.path());

        Clients { sql, tidb, ticdc }
    }
}

struct Clients {
    sql: Connection,
    tidb: Tidb,
    ticdc: Ticdc,
}

impl Clients {
    fn run_tpcc(&mut self, programs: &Programs) {
        let count = format!("select count(*) from {DATABASE}.history");
        let goal = self.sql.number(&count) + PAYMENTS;

        let tpcc = Tpcc::new(programs.go_tpc.clone(), &self.tidb);
        let workload = tpcc.start();
        wait_until("TPC-C has made its payments", || {
            self.sql.number(&count) >= goal
        });

        workload.stop();
        tpcc.check();
    }

    /// Pins the leaders of a table to a zone, and waits until PD has moved them.
    fn place(&mut self, table: &str, zone: &str) {
        self.sql.run(&format!(
            "create placement policy {table} leader_constraints = '[+zone={zone}]' followers = 2"
        ));
        self.sql.run(&format!(
            "create table test.{table} (id int primary key) placement policy {table}"
        ));

        self.wait_until_placed(table, zone);
    }

    fn wait_until_placed(&mut self, table: &str, zone: &str) {
        let zones = format!(
            "select distinct store.label ->> '$[0].value' \
             from information_schema.tikv_region_status region \
             join information_schema.tikv_region_peers peer using (region_id) \
             join information_schema.tikv_store_status store using (store_id) \
             where table_name = '{table}' and is_leader"
        );
        let state = format!("show placement for table test.{table}");

        wait_until("the table is placed", || {
            self.sql.run(&zones) == [[zone]] && self.sql.run(&state)[0][2] == "SCHEDULED"
        });
    }

    /// TiDB reads these from PD.
    fn resource_groups(&mut self) -> Vec<Vec<String>> {
        self.sql.run(
            "select name, ru_per_sec from information_schema.resource_groups \
             where name != 'default' order by name",
        )
    }
}

fn gc_safe_point(site: &Site, direction: Move) -> Value {
    let listing = pd_api::get(site.destination(direction).address(), "gc/safepoint");

    block_on(listing).unwrap()["gc_safe_point"].take()
}

/// Stops the clients, moves the cluster, and starts them on the other PD.
fn relocate(site: &Site, clients: Clients, direction: Move, programs: &Programs) -> Clients {
    let rehearsal = site.rehearse(direction);
    assert_eq!(rehearsal["can-move"], true, "{rehearsal}");
    assert_eq!(
        rehearsal["running-clients"].to_string(),
        r#"["TiCDC","TiDB"]"#
    );

    drop(clients.sql);
    clients.ticdc.stop();
    clients.tidb.stop();
    wait_until("the leases of the clients have ended", || {
        site.rehearse(direction)["running-clients"] == json!([])
    });

    let origin = match direction {
        Move::TakeOver => Move::HandBack,
        Move::HandBack => Move::TakeOver,
    };
    let safe_point = gc_safe_point(site, origin);

    // PD serves before the command starts and when it ends, so its run time is an upper bound.
    let clock = Clock::system();
    let began = clock.now();
    let result = site.complete(direction);
    let run_time = clock.now() - began;

    println!("{direction:?} took {run_time:?}: {result}");
    assert!(run_time < UNAVAILABLE_MAX);
    assert_eq!(gc_safe_point(site, direction), safe_point);

    programs.start_clients(&site.destination(direction).endpoints())
}

#[test]
fn tpcc_changefeed_and_log_backup_continue_through_a_takeover_and_back() {
    let variables = ["TIKV_PD_SERVER", "TIDB_SERVER", "TICDC", "GO_TPC", "BR"];
    let [
        Some(tikv_pd),
        Some(tidb),
        Some(ticdc),
        Some(go_tpc),
        Some(br),
    ] = variables.map(program)
    else {
        return;
    };

    let programs = Programs {
        tidb,
        ticdc,
        go_tpc,
        home: TempDir::with_prefix("takeover-").unwrap(),
    };
    let br = Br {
        program: br,
        home: programs.home.path().to_owned(),
    };
    let [log, full] = ["log", "full"].map(|name| br.storage(name));

    let mut site = Site::start(&tikv_pd);
    let old_endpoints = site.tikv_pd.endpoints();
    let mut clients = programs.start_clients(&old_endpoints);
    clients.sql.run("set global tidb_gc_life_time = '24h'");
    clients.place("early", "z1");
    clients
        .sql
        .run("create resource group sales ru_per_sec = 1000000");
    clients.sql.run("alter user root resource group sales");

    let (mut replica, replica_server) = Tidb::start_with_server(&programs.tidb);
    let mut replica_sql = replica.connect();
    clients.ticdc.create_changefeed(&replica);
    br.run(
        &old_endpoints,
        &format!("log start --task-name=all -s {log}"),
    );

    tpcc::create_for_ticdc(&mut clients.sql);
    Tpcc::new(programs.go_tpc.clone(), &clients.tidb).prepare();
    br.run(
        &old_endpoints,
        &format!("backup db --db={DATABASE} -s {full}"),
    );

    let mut clients = relocate(&site, clients, Move::TakeOver, &programs);
    site.tikv_pd.kill();
    clients.wait_until_placed("early", "z1");
    assert_eq!(clients.resource_groups(), [["sales", "1000000"]]);
    clients.run_tpcc(&programs);

    let between_ts = clients.sql.current_ts();
    let between = digests(&mut clients.sql);
    clients.place("later", "z2");
    clients
        .sql
        .run("create resource group tools ru_per_sec = 50");

    site.tikv_pd.restart();
    let mut clients = relocate(&site, clients, Move::HandBack, &programs);
    site.own_pd.kill();
    clients.wait_until_placed("later", "z2");
    assert_eq!(
        clients.resource_groups(),
        [["sales", "1000000"], ["tools", "50"]]
    );
    clients.run_tpcc(&programs);

    // TiCDC applies a DDL job only after all earlier rows.
    clients
        .sql
        .run("create table test.finished (id int primary key)");
    wait_until("TiCDC has caught up", || {
        replica_sql.query("select * from test.finished").is_ok()
    });

    let expected = digests(&mut clients.sql);
    assert_eq!(expected.len(), tpcc::TABLES);
    assert_ne!(expected, between);
    assert_eq!(digests(&mut replica_sql), expected);
    drop((clients.ticdc, replica, replica_server));

    wait_until("the log has the time between the moves", || {
        br.log_end(&old_endpoints) >= between_ts
    });

    let (mut restored, restored_server) = Tidb::start_with_server(&programs.tidb);
    let mut restored_sql = restored.connect();
    let restore = format!(
        "restore point -s {log} --full-backup-storage={full} --restored-ts={between_ts} \
         --filter={DATABASE}.*"
    );
    br.run(&restored_server.pd_endpoints(), &restore);

    assert_eq!(digests(&mut restored_sql), between);
    Tpcc::new(programs.go_tpc.clone(), &restored).check();

    for store in &mut site.stores {
        store.check_healthy().unwrap();
    }
}
