//! Runs `go-tpc`. It exits with 0 even if a check fails, so its output decides.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use test_cluster::Process;

use crate::replicated::wait_until;
use crate::tidb::Tidb;

pub(super) const DATABASE: &str = "tpcc";

const WAREHOUSES: usize = 1;
const THREADS: usize = 4;

/// TPC-C has twelve consistency conditions. Condition 11 holds only until the first delivery.
const CONDITIONS_PER_WAREHOUSE: usize = 11;

pub(super) struct Tpcc {
    program: PathBuf,
    tidb_address: SocketAddr,
    log: PathBuf,
}

impl Tpcc {
    pub(super) fn new(program: PathBuf, tidb: &Tidb) -> Tpcc {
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
    pub(super) fn prepare(&self) {
        let output = self.command("prepare").arg("--no-check").output().unwrap();

        assert!(output.status.success(), "{output:?}");
    }

    /// Starts the transactions, which continue after errors.
    pub(super) fn start(&self) -> Workload {
        let mut command = self.command("run");
        command.arg("--ignore-error");

        Workload(Process::spawn_command("go-tpc", command, &self.log).unwrap())
    }

    /// Fails unless the consistency conditions hold.
    #[track_caller]
    pub(super) fn check(&self) {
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
pub(super) struct Workload(Process);

impl Workload {
    /// Stops the transactions, prints their summary, and returns how many payments succeeded.
    pub(super) fn stop(mut self) -> u64 {
        self.0.terminate().unwrap();
        wait_until("go-tpc has exited", || {
            self.0.exit_status().unwrap().is_some()
        });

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
