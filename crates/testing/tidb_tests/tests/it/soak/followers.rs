//! TiCDC and BR's log backup follow TPC-C through splits, merges and server kills.
//!
//! 1. TiCDC replicates to a second cluster, and a log backup runs from before the first table.
//! 2. `go-tpc` runs for `SOAK_MINUTES`. Meanwhile the test splits tables, which PD merges again,
//!    and kills one server at a time.
//! 3. The tables of the second cluster must come to equal those of the first.
//! 4. BR restores a third cluster to the middle of the run. Its tables must equal the first
//!    cluster's at that time, and meet TPC-C's conditions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use runtime::Rng;
use test_cluster::{Process, free_address};
use test_tools::mysql::Connection;
use test_tools::skip::program;

use super::jobs::Progress;
use super::tpcc::{DATABASE, Tpcc};
use super::{admin_check_tables, kill_one_server, soak_length};
use crate::replicated::{ReplicatedCluster, wait_until};
use crate::tidb::Tidb;

/// TiCDC needs a primary key, which TPC-C's history lacks. `go-tpc` keeps a table that exists.
const CREATE_HISTORY: &str = "create table history (
    h_c_id int not null, h_c_d_id int not null, h_c_w_id int not null, h_d_id int not null,
    h_w_id int not null, h_date datetime, h_amount decimal(6, 2), h_data varchar(24),
    row_id bigint auto_increment primary key)";

const TPCC_TABLES: usize = 9;
const SPLITS: [&str; 2] = [
    "split table stock between (1, 1) and (1, 100000) regions 9",
    "split table customer between (1, 1, 1) and (1, 10, 3000) regions 5",
];

/// Runs a program, and returns its output. Fails unless it succeeds.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

    assert!(output.status.success(), "{command:?}: {text}");
    text
}

/// Starts TiCDC, with one changefeed for all tables.
fn start_ticdc(program: &Path, source: &ReplicatedCluster, target: &Tidb) -> Process {
    let home = source.tidb.directory();
    let address = free_address();
    let pd_urls = source
        .pd_endpoints()
        .into_iter()
        .map(|endpoint| format!("http://{endpoint}"));

    let mut server = Command::new(program);
    server.args(["server", "--pd", &Vec::from_iter(pd_urls).join(",")]);
    server.arg(format!("--addr={address}"));
    server.arg("--data-dir").arg(home.join("ticdc"));
    let process = Process::spawn_command("cdc", server, &home.join("ticdc.log")).unwrap();

    let mut create = Command::new(program);
    create.args([
        "cli",
        "changefeed",
        "create",
        "--no-confirm",
        "--changefeed-id=all",
    ]);
    create.arg(format!("--server=http://{address}"));
    create.arg(format!("--sink-uri=mysql://root@{}/", target.address()));
    wait_until("TiCDC has the changefeed", || {
        create.output().unwrap().status.success()
    });

    process
}

struct Br {
    program: PathBuf,
    home: PathBuf,
}

impl Br {
    fn storage(&self, name: &str) -> String {
        format!("local://{}", self.home.join(name).display())
    }

    #[track_caller]
    fn run(&self, pd_endpoints: &[String], words: &str) -> String {
        let mut command = Command::new(&self.program);
        command.args(words.split(' '));
        command.args(["--pd", &pd_endpoints.join(",")]);

        run(command.arg("--log-file").arg(self.home.join("br.log")))
    }

    /// Returns the last timestamp that the log can restore.
    fn log_end(&self, pd_endpoints: &[String]) -> u64 {
        let report = self.run(
            pd_endpoints,
            &format!("log metadata -s {}", self.storage("log")),
        );

        let (_, rest) = report.split_once("log-max-ts=").expect(&report);
        rest.split(']').next().unwrap().parse().unwrap()
    }
}

/// Returns the number of rows of each table of TPC-C, and a checksum of their values.
fn digests(sql: &mut Connection) -> BTreeMap<String, Vec<String>> {
    let columns = format!(
        "select table_name, group_concat(column_name order by ordinal_position) \
         from information_schema.columns where table_schema = '{DATABASE}' group by table_name"
    );

    let mut digests = BTreeMap::new();
    for row in sql.run(&columns) {
        let [table, columns] = <[String; 2]>::try_from(row).unwrap();
        let digest = format!(
            "select count(*), sum(crc32(concat_ws('|', {columns}))) from {DATABASE}.{table}"
        );
        digests.insert(table, sql.run(&digest).concat());
    }
    digests
}

fn count_regions(sql: &mut Connection) -> usize {
    sql.run("show table stock regions").len()
}

/// Runs step 2. Returns a timestamp from the middle.
fn disturb(source: &mut ReplicatedCluster, progress: &Progress) -> u64 {
    let mut sql = source.tidb.connect();
    sql.run(&format!("use {DATABASE}"));

    let rng = Rng::from_os();
    let mut timestamps = Vec::new();
    let mut merges = 0;

    while progress.elapsed() < soak_length() || merges == 0 {
        for split in SPLITS {
            wait_until("the table is split", || sql.query(split).is_ok());
        }
        let regions = count_regions(&mut sql);

        kill_one_server(source, &rng, progress);
        timestamps.push(sql.current_ts());
        merges += regions.saturating_sub(count_regions(&mut sql));
    }

    progress.report(&format!(
        "{} kills, and at least {merges} merges",
        timestamps.len()
    ));
    timestamps[(timestamps.len() - 1) / 2]
}

#[test]
fn ticdc_and_log_backup_follow_tpcc_through_splits_merges_and_kills() {
    let [Some(go_tpc), Some(ticdc), Some(br)] = ["GO_TPC", "TICDC", "BR"].map(program) else {
        return;
    };
    let Some(mut source) = ReplicatedCluster::start("") else {
        return;
    };
    let pd = source.pd_endpoints();
    source.configure_pd(r#"{"split-merge-interval": "5s"}"#);

    // The last check reads the middle of the run.
    let mut sql = source.tidb.connect();
    sql.run("set global tidb_gc_life_time = '24h'");

    let (mut replica, replica_server) = source.start_second().unwrap();
    let mut replica_sql = replica.connect();
    let ticdc = start_ticdc(&ticdc, &source, &replica);

    let br = Br {
        program: br,
        home: source.tidb.directory().to_owned(),
    };
    let [log, full] = ["log", "full"].map(|name| br.storage(name));
    br.run(&pd, &format!("log start --task-name=all -s {log}"));

    sql.run(&format!("create database {DATABASE}"));
    sql.run(&format!("use {DATABASE}"));
    sql.run(CREATE_HISTORY);

    let tpcc = Tpcc::new(go_tpc.clone(), &source.tidb);
    tpcc.prepare();
    let workload = tpcc.start();
    br.run(&pd, &format!("backup full -s {full}"));

    br.run(&pd, "log pause --task-name=all");
    assert!(br.run(&pd, "log status").contains("PAUSE"));
    br.run(&pd, "log resume --task-name=all");

    // TiDB ingests the index, so the log lacks its keys and BR builds it again.
    sql.run("alter table item add index by_name (i_name)");

    let progress = Progress::new();
    let middle = disturb(&mut source, &progress);
    workload.stop();

    // TiCDC applies a DDL job only after all earlier rows.
    sql.run("create table test.finished (id int primary key)");
    wait_until("TiCDC has caught up", || {
        replica_sql.query("select * from test.finished").is_ok()
    });

    let expected = digests(&mut sql);
    assert_eq!(expected.len(), TPCC_TABLES);
    assert_eq!(digests(&mut replica_sql), expected);
    progress.report(&format!("TiCDC has replicated {expected:?}"));
    drop((ticdc, replica, replica_server));

    wait_until("the log has the middle", || br.log_end(&pd) >= middle);
    br.run(&pd, "log stop --task-name=all");

    let (mut restored, restored_server) = source.start_second().unwrap();
    let mut restored_sql = restored.connect();
    let restore =
        format!("restore point -s {log} --full-backup-storage={full} --restored-ts={middle}");
    br.run(&restored_server.pd_endpoints(), &restore);

    sql.run(&format!("set tidb_snapshot = '{middle}'"));
    let at_the_middle = digests(&mut sql);
    assert_eq!(digests(&mut restored_sql), at_the_middle);
    progress.report(&format!("BR has restored {at_the_middle:?}"));

    let indexed = format!("select count(*) from {DATABASE}.item use index (by_name)");
    assert_eq!(restored_sql.run(&indexed), sql.run(&indexed));

    Tpcc::new(go_tpc, &restored).check();
    admin_check_tables(&mut restored_sql, DATABASE);

    let truncated = br.run(
        &pd,
        &format!("log truncate --yes -s {log} --until={middle}"),
    );
    assert!(!truncated.contains("truncate 0 files"), "{truncated}");
    source.assert_healthy();
}
