//! The bulk jobs that run beside TPC-C, and the record of their outcomes.
//!
//! A job may fail, because servers are killed under it. It must not report damaged data, and a job
//! that succeeds must leave exactly the expected rows.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::blocking::wait_until;
use crate::dataset::{self, COLUMNS, Dataset};
use crate::gc;
use crate::tidb::Tidb;
use crate::tpcc;
use test_tools::mysql::{Connection, Rows};

const ROWS_PER_IMPORT: usize = 10_000;

/// Leaves TPC-C some time without a job on its tables.
const PAUSE_BETWEEN_TPCC_JOBS: Duration = Duration::from_secs(20);

/// Parts of the error texts with which TiDB and BR report damaged data. No kill excuses these.
const SIGNS_OF_DAMAGE: [&str; 4] = [
    "checksum mismatch",
    "validate checksum",
    "inconsisten",
    "duplicate",
];

/// TPC-C's tables, each with a column that its transactions write.
const INDEXED_COLUMNS: [(&str, &str); 4] = [
    ("orders", "o_carrier_id"),
    ("customer", "c_balance"),
    ("stock", "s_quantity"),
    ("order_line", "ol_delivery_d"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Import,
    AddIndex,
    Backup,
    Drop,
    Restore,
    Truncate,
    AddTpccIndex,
    BackupTpcc,
}

impl Job {
    const ALL: [Job; 8] = [
        Job::Import,
        Job::AddIndex,
        Job::Backup,
        Job::Drop,
        Job::Restore,
        Job::Truncate,
        Job::AddTpccIndex,
        Job::BackupTpcc,
    ];
}

#[derive(Default)]
struct Outcomes {
    successes: usize,
    failures: usize,
}

/// TiDB has returned an error for a job, which may have taken effect in part.
struct JobFailed;

/// The state that the workers share with the test.
pub(super) struct Progress {
    started: Instant,
    outcomes: Mutex<BTreeMap<Job, Outcomes>>,
    is_stopping: AtomicBool,
}

impl Progress {
    pub(super) fn new() -> Progress {
        Progress {
            started: Instant::now(),
            outcomes: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Prints an event with the time since the start.
    pub(super) fn report(&self, event: &str) {
        println!("{:>5} s  {event}", self.elapsed().as_secs());
    }

    pub(super) fn has_every_job_succeeded(&self) -> bool {
        let outcomes = self.outcomes.lock();

        Job::ALL
            .iter()
            .all(|job| outcomes.get(job).is_some_and(|counts| counts.successes > 0))
    }

    pub(super) fn print_outcomes(&self) {
        for (job, counts) in self.outcomes.lock().iter() {
            println!(
                "{job:?}: {} succeeded, {} failed",
                counts.successes, counts.failures
            );
        }
    }

    /// Lets each worker return after its current round.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

/// A table in the database `test`, and the rows that it must hold.
pub(super) struct LoadedTable {
    pub(super) name: String,
    pub(super) dataset: Dataset,
}

/// Runs one job at a time on its own connection.
pub(super) struct Worker {
    sql: Connection,
    directory: PathBuf,
    progress: Arc<Progress>,
}

impl Worker {
    pub(super) fn new(tidb: &mut Tidb, progress: &Arc<Progress>) -> Worker {
        Worker {
            sql: tidb.connect(),
            directory: tidb.directory().to_owned(),
            progress: progress.clone(),
        }
    }

    /// Takes new tables through all jobs until the test stops. Returns the tables that remain.
    pub(super) fn run_table_jobs(mut self) -> Vec<LoadedTable> {
        let mut tables = Vec::new();

        for round in 0.. {
            if self.progress.is_stopping() {
                break;
            }

            let name = format!("loaded_{round}");
            match self.run_table_round(&name, round) {
                Ok(dataset) => tables.push(LoadedTable { name, dataset }),
                Err(JobFailed) => {
                    self.retry(&format!("drop table if exists {name}"));
                }
            }
        }

        tables
    }

    /// Returns the rows that the table holds after the round: imported ones after an even round,
    /// and restored ones after an odd round.
    fn run_table_round(&mut self, table: &str, round: u64) -> Result<Dataset, JobFailed> {
        self.retry(&format!("create table if not exists {table} {COLUMNS}"));

        // The import after TRUNCATE has other rows, so that a row from before would be noticed.
        let truncated_dataset = Dataset::generate(2 * round, ROWS_PER_IMPORT);
        self.import(table, &truncated_dataset)?;
        self.discard_rows(Job::Truncate, table, &format!("truncate table {table}"))?;

        let dataset = Dataset::generate(2 * round + 1, ROWS_PER_IMPORT);
        self.import(table, &dataset)?;
        self.run_job(
            Job::AddIndex,
            &format!("alter table {table} add index (v(20))"),
        )?;
        if round.is_multiple_of(2) {
            return Ok(dataset);
        }

        let storage = self.backup_storage(table);
        self.run_job(
            Job::Backup,
            &format!("backup table {table} to '{storage}' checksum = true"),
        )?;
        self.discard_rows(Job::Drop, table, &format!("drop table {table}"))?;
        self.run_job(
            Job::Restore,
            &format!("restore table {table} from '{storage}' checksum = true"),
        )?;
        dataset.assert_matches(table, &self.retry(&dataset::select_all(table)));

        Ok(dataset)
    }

    fn import(&mut self, table: &str, dataset: &Dataset) -> Result<(), JobFailed> {
        let statement = dataset.prepare_import(table, &self.directory);
        self.run_job(Job::Import, &statement)?;

        dataset.assert_matches(table, &self.retry(&dataset::select_all(table)));
        Ok(())
    }

    /// Runs a TRUNCATE or a DROP, and lets the next GC run destroy the table's old range.
    fn discard_rows(&mut self, job: Job, table: &str, statement: &str) -> Result<(), JobFailed> {
        let table_id = self.retry(&gc::select_table_id(table))[0][0]
            .parse()
            .unwrap();
        self.run_job(job, statement)?;

        self.retry(&gc::backdate_drops(&[table_id]));
        Ok(())
    }

    /// Indexes and backs up TPC-C's tables under its writes, until the test stops. Returns the
    /// storage of the last complete backup.
    pub(super) fn run_tpcc_jobs(mut self) -> Option<String> {
        let database = tpcc::DATABASE;
        let mut last_backup = None;

        for (round, (table, column)) in INDEXED_COLUMNS.iter().cycle().enumerate() {
            if self.progress.is_stopping() {
                break;
            }

            // The index of an earlier round is checked before it is dropped.
            let table = format!("{database}.{table}");
            if round >= INDEXED_COLUMNS.len() {
                self.retry(&format!("admin check table {table}"));
                self.retry(&format!("alter table {table} drop index if exists added"));
            }

            // `run_job` has recorded a failure, and the backup does not need the index.
            let add_index = format!("alter table {table} add index added ({column})");
            let _ = self.run_job(Job::AddTpccIndex, &add_index);
            std::thread::sleep(PAUSE_BETWEEN_TPCC_JOBS);

            let storage = self.backup_storage(&format!("{database}_{round}"));
            let backup = format!("backup database {database} to '{storage}' checksum = true");
            if self.run_job(Job::BackupTpcc, &backup).is_ok() {
                last_backup = Some(storage);
            }
            std::thread::sleep(PAUSE_BETWEEN_TPCC_JOBS);
        }

        last_backup
    }

    fn backup_storage(&self, name: &str) -> String {
        format!("local://{}/backup_{name}", self.directory.display())
    }

    /// Runs a job once, and records its outcome.
    fn run_job(&mut self, job: Job, statement: &str) -> Result<(), JobFailed> {
        let started = Instant::now();
        let rows = self.attempt(statement);

        let mut outcomes = self.progress.outcomes.lock();
        let counts = outcomes.entry(job).or_default();
        if rows.is_none() {
            counts.failures += 1;
            return Err(JobFailed);
        }

        counts.successes += 1;
        self.progress
            .report(&format!("{job:?} took {:.1?}", started.elapsed()));
        Ok(())
    }

    /// Repeats a statement until it succeeds. It must do no harm if it takes effect twice.
    fn retry(&mut self, statement: &str) -> Rows {
        let mut rows = None;
        wait_until(&format!("`{statement}` succeeds"), || {
            rows = self.attempt(statement);
            rows.is_some()
        });

        rows.unwrap()
    }

    /// Returns `None` after an error that a killed server can explain.
    fn attempt(&mut self, statement: &str) -> Option<Rows> {
        let (code, text) = match self.sql.query(statement) {
            Ok(rows) => return Some(rows),
            Err(error) => error,
        };
        let failure = format!("`{statement}` failed with {code}: {text}");

        let text = text.to_lowercase();
        let reports_damage = SIGNS_OF_DAMAGE.iter().any(|sign| text.contains(sign));
        assert!(!reports_damage, "{failure}");

        self.progress.report(&failure);
        None
    }
}
