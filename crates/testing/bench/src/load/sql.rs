//! sysbench and TPC-C through TiDB.

use std::path::Path;
use std::process::Command;

use super::program::{self, Completed, number_after};
use crate::target::Tidb;

const THREADS: u64 = 32;

/// With more, the transactions of a few warehouses would mostly wait for each other.
const TPCC_THREADS: u64 = 8;

const MICROS_PER_MILLI: f64 = 1000.0;

/// sysbench on one table.
pub(crate) struct Sysbench<'a> {
    pub(crate) program: &'a Path,
    pub(crate) rows: u64,
}

impl Sysbench<'_> {
    pub(crate) fn prepare(&self, tidb: &Tidb) -> anyhow::Result<()> {
        let mut command = self.command(tidb, "oltp_read_write");
        program::run(command.arg("prepare"), |_| Ok(()))
    }

    /// Runs that many transactions of a script such as `oltp_point_select`.
    pub(crate) fn run(
        &self,
        tidb: &Tidb,
        script: &str,
        transactions: u64,
    ) -> anyhow::Result<Completed> {
        let mut command = self.command(tidb, script);
        command.arg(format!("--threads={THREADS}"));
        command.arg(format!("--events={transactions}"));
        command.args(["--time=0", "--percentile=99", "--rand-type=uniform", "run"]);

        program::run(&mut command, |output| {
            let p99_ms: f64 = number_after(output, "99th percentile:")?;
            let succeeded = number_after(output, "transactions:")?;

            Completed::of(transactions, succeeded, p99_ms * MICROS_PER_MILLI)
        })
    }

    fn command(&self, tidb: &Tidb, script: &str) -> Command {
        let mut command = Command::new(self.program);
        command.args([
            script,
            "--db-driver=mysql",
            "--mysql-user=root",
            "--mysql-db=test",
        ]);
        command.arg(format!("--mysql-host={}", tidb.address.ip()));
        command.arg(format!("--mysql-port={}", tidb.address.port()));
        command.arg(format!("--table-size={}", self.rows));

        // TiDB leaves gaps between generated ids, in which the scripts would find no rows.
        command.arg("--auto_inc=off");
        command
    }
}

/// TPC-C, as go-tpc runs it.
pub(crate) struct Tpcc<'a> {
    pub(crate) program: &'a Path,
    pub(crate) warehouses: u64,
}

impl Tpcc<'_> {
    /// Loads the tables. Its operations are the warehouses.
    pub(crate) fn load(&self, tidb: &Tidb) -> anyhow::Result<Completed> {
        let mut command = self.command(tidb, "prepare");

        program::run(command.arg("--no-check"), |output| {
            anyhow::ensure!(!output.contains("failed"), "the load has failed");
            Completed::of(self.warehouses, self.warehouses, 0.0)
        })
    }

    pub(crate) fn run(&self, tidb: &Tidb, transactions: u64) -> anyhow::Result<Completed> {
        // Each thread runs the same number.
        let transactions = transactions.next_multiple_of(TPCC_THREADS);

        let mut command = self.command(tidb, "run");
        command.arg(format!("--count={transactions}"));
        program::run(&mut command, |output| parse_tpcc(output, transactions))
    }

    fn command(&self, tidb: &Tidb, phase: &str) -> Command {
        let mut command = Command::new(self.program);
        command.args(["tpcc", phase, "--db=tpcc"]);
        command.arg(format!("--host={}", tidb.address.ip()));
        command.arg(format!("--port={}", tidb.address.port()));
        command.arg(format!("--statusPort={}", tidb.status_address.port()));
        command.arg(format!("--warehouses={}", self.warehouses));
        command.arg(format!("--threads={TPCC_THREADS}"));
        command
    }
}

/// Reads the summary, which has a line for each kind of transaction and one for its failures. The
/// p99 is that of the slowest kind.
fn parse_tpcc(output: &str, requested: u64) -> anyhow::Result<Completed> {
    let mut succeeded = 0;
    let mut p99_ms: f64 = 0.0;

    for line in output.lines() {
        if line.starts_with("[Summary]") && !line.contains("_ERR") {
            succeeded += number_after::<u64>(line, "Count:")?;
            p99_ms = p99_ms.max(number_after(line, " 99th(ms):")?);
        }
    }
    Completed::of(requested, succeeded, p99_ms * MICROS_PER_MILLI)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_successes_in_the_summary_count() {
        let output = "[Current] PAYMENT - Takes(s): 9.9, Count: 50, 99th(ms): 900.0\n\
            [Summary] NEW_ORDER - Takes(s): 12.0, Count: 51, 99th(ms): 80.5, 99.9th(ms): 99.0\n\
            [Summary] NEW_ORDER_ERR - Takes(s): 12.0, Count: 2, 99th(ms): 700.0\n\
            [Summary] PAYMENT - Takes(s): 12.0, Count: 47, 99th(ms): 30.0\n";

        let expected = Completed {
            ops: 98,
            p99_us: 80_500.0,
        };
        assert_eq!(parse_tpcc(output, 100).unwrap(), expected);
        assert!(parse_tpcc(output, 200).is_err());
    }
}
