//! Runs `go-tpc`. It exits with 0 even if a check fails, so its output decides.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use test_cluster::Process;
use test_tools::mysql::Connection;

use crate::blocking::terminate;
use crate::tidb::Tidb;

pub(crate) const DATABASE: &str = "tpcc";
pub(crate) const TABLES: usize = 9;

const WAREHOUSES: usize = 1;
const THREADS: usize = 4;

/// TPC-C has twelve consistency conditions. Condition 11 holds only until the first delivery.
const CONDITIONS_PER_WAREHOUSE: usize = 11;

/// TiCDC needs a primary key, which TPC-C's history lacks. `go-tpc` keeps a table that exists.
const CREATE_HISTORY: &str = "create table history (
    h_c_id int not null, h_c_d_id int not null, h_c_w_id int not null, h_d_id int not null,
    h_w_id int not null, h_date datetime, h_amount decimal(6, 2), h_data varchar(24),
    row_id bigint auto_increment primary key)";

/// Creates the database in a form that TiCDC replicates, and makes it the connection's.
pub(crate) fn create_for_ticdc(sql: &mut Connection) {
    sql.run(&format!("create database {DATABASE}"));
    sql.run(&format!("use {DATABASE}"));
    sql.run(CREATE_HISTORY);
}

/// Returns the number of rows of each table of TPC-C, and a checksum of their values.
pub(crate) fn digests(sql: &mut Connection) -> BTreeMap<String, Vec<String>> {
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

pub(crate) struct Tpcc {
    program: PathBuf,
    tidb_address: SocketAddr,
    log: PathBuf,
}

impl Tpcc {
    pub(crate) fn new(program: PathBuf, tidb: &Tidb) -> Tpcc {
        Tpcc {
            program,
            tidb_address: tidb.address(),
            log: tidb.directory().join("go-tpc.log"),
        }
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["tpcc", action]);
        command.arg(format!("--host={}", self.tidb_address.ip()));
        command.arg(format!("--port={}", self.tidb_address.port()));
        command.arg(format!("--db={DATABASE}"));
        command.arg(format!("--warehouses={WAREHOUSES}"));
        command.arg(format!("--threads={THREADS}"));

        command
    }

    /// Creates and fills the tables.
    pub(crate) fn prepare(&self) {
        let output = self.command("prepare").arg("--no-check").output().unwrap();

        assert!(output.status.success(), "{output:?}");
    }

    /// Starts the transactions, which continue after errors.
    pub(crate) fn start(&self) -> Workload {
        let mut command = self.command("run");
        command.arg("--ignore-error");

        Workload(Process::spawn_command("go-tpc", command, &self.log).unwrap())
    }

    /// Fails unless the consistency conditions hold.
    #[track_caller]
    pub(crate) fn check(&self) {
        let output = self.command("check").output().unwrap();
        assert!(output.status.success(), "{output:?}");

        let report = String::from_utf8_lossy(&output.stdout);
        assert!(!report.contains("failed"), "{report}");

        let checked_conditions = report.matches("begin to check warehouse").count();
        assert_eq!(
            checked_conditions,
            WAREHOUSES * CONDITIONS_PER_WAREHOUSE,
            "{report}"
        );
    }
}

/// The running transactions.
pub(crate) struct Workload(Process);

impl Workload {
    /// Stops the transactions, prints their summary, and returns how many payments succeeded.
    pub(crate) fn stop(mut self) -> u64 {
        terminate(&mut self.0);

        let log = self.0.log();
        for line in log.lines().filter(|line| line.starts_with("[Summary]")) {
            println!("{line}");
        }

        // For example: `[Summary] PAYMENT - Takes(s): 60.0, Count: 1200, TPM: 1200.0, ...`
        let (_, payment_summary) = log.split_once("[Summary] PAYMENT - ").unwrap();
        let count = payment_summary
            .split(", ")
            .find_map(|field| field.strip_prefix("Count: "));

        count.unwrap().parse().unwrap()
    }
}
