//! TPC-H at scale factor 1, as go-tpc runs it.

use std::path::Path;
use std::process::Command;

use anyhow::{anyhow, ensure};
use tempfile::TempDir;
use test_tools::mysql::Connection;

use super::program;
use crate::target::Tidb;

const QUERIES: usize = 22;
const TABLES: [&str; 8] = [
    "region", "nation", "supplier", "customer", "part", "partsupp", "orders", "lineitem",
];

/// go-tpc recommends the first two for TiDB's join orders. The others keep joins in memory, and the
/// statistics as they are.
const SETTINGS: &str = "set global tidb_default_string_match_selectivity = 0.1, \
    global tidb_opt_join_reorder_threshold = 60, global tidb_mem_quota_query = 8589934592, \
    global tidb_enable_auto_analyze = off, global tidb_stats_load_sync_wait = 60000";

pub(crate) struct Tpch<'a> {
    pub(crate) program: &'a Path,
    pub(crate) tidb: &'a Tidb,
}

impl Tpch<'_> {
    /// Generates the rows as files, imports and analyzes them.
    pub(crate) fn load(&self) -> anyhow::Result<()> {
        let directory = TempDir::with_prefix("bench-tpch-")?;
        let mut command = self.command("prepare");
        command
            .args(["--output-type=csv", "--output-dir"])
            .arg(directory.path());
        program::run(&mut command, |_| Ok(()))?;

        self.execute(SETTINGS)?;
        for table in TABLES {
            let file = directory.path().join(format!("test.{table}.csv"));
            self.execute(&format!(
                "import into {table} from '{}' \
                 with fields_terminated_by = '|', checksum_table = 'off', thread = 2",
                file.display()
            ))?;
            self.execute(&format!("analyze table {table} all columns"))?;
        }
        Ok(())
    }

    pub(crate) fn read_all_tables(&self) -> anyhow::Result<()> {
        TABLES
            .iter()
            .try_for_each(|table| self.execute(&format!("admin checksum table {table}")))
    }

    /// Runs each query once.
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let mut command = self.command("run");
        command.arg(format!("--count={QUERIES}"));

        program::run(&mut command, |output| {
            let summaries = output
                .lines()
                .filter(|line| line.starts_with("[Summary] Q"));
            let successes = summaries.filter(|line| !line.contains("_ERR")).count();

            ensure!(
                successes == QUERIES,
                "only {successes} queries have succeeded"
            );
            ensure!(!output.contains("failed"), "a query has failed");
            Ok(())
        })
    }

    fn execute(&self, sql: &str) -> anyhow::Result<()> {
        let result = Connection::open(self.tidb.address)?.query(sql);

        result
            .map(drop)
            .map_err(|(code, message)| anyhow!("{sql}: error {code}: {message}"))
    }

    fn command(&self, phase: &str) -> Command {
        let mut command = Command::new(self.program);
        command.args(["tpch", phase, "--db=test", "--sf=1", "--threads=1"]);
        command.arg(format!("--host={}", self.tidb.address.ip()));
        command.arg(format!("--port={}", self.tidb.address.port()));
        command.arg(format!("--statusPort={}", self.tidb.status_address.port()));
        command
    }
}
