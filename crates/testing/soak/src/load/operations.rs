//! The gets, scans and transactions of the load. Each read is checked against the ledger.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use client::{Client, Pair};
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use runtime::Rng;
use tokio::time::Instant;

use super::ledger::{Intent, Ledger};
use super::meter::Meter;
use super::passes::{BLOCK_ROWS, is_in_deleted_half};
use super::problems::{Problem, ProblemLog};
use super::rows::{Row, Rows, Version};
use super::watch::{Commit, Deliveries};

const SCAN_ROWS_MAX: u64 = 50;
/// These rows are in several regions, so that the transaction needs locks.
const TRANSACTION_ROWS: usize = 4;
/// After so many picks of rows that are in flight, a write inserts a row instead.
const PICKS_MAX: usize = 50;
/// A prime above the number of rows. Multiplying by it scatters the hot rows over all regions.
const SCATTER: u64 = 4_294_967_291;

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Scan,
    WriteOneRow,
    WriteSeveralRows,
    Insert,
}

/// Each operation with its share of the load, in percent.
const SHARES: [(Operation, u64); 5] = [
    (Operation::Get, 55),
    (Operation::Scan, 5),
    (Operation::WriteOneRow, 34),
    (Operation::WriteSeveralRows, 5),
    (Operation::Insert, 1),
];

impl Operation {
    /// Maps each number below 100 to an operation, according to the shares.
    fn at_percentile(percentile: u64) -> Operation {
        let mut share_end = 0;

        for (operation, share) in SHARES {
            share_end += share;
            if percentile < share_end {
                return operation;
            }
        }
        unreachable!("the shares add up to 100")
    }
}

/// The state that all operations of a run share.
pub(crate) struct Workload {
    pub(crate) client: Client,
    pub(crate) rows: Rows,
    pub(crate) ledger: Mutex<Ledger>,
    pub(crate) meter: Mutex<Meter>,
    pub(crate) problems: ProblemLog,
    /// The share of its rows that the running pass has done, in percent.
    pub(crate) pass_percent: AtomicU64,
    pub(super) deliveries: Mutex<Deliveries>,
    /// The number of rows before the first insert.
    pub(super) filled_rows: Row,
    /// Whether the load leaves the half of the rows alone that the run deletes.
    is_halved: AtomicBool,
    rng: Rng,
}

impl Workload {
    pub(crate) fn new(
        client: Client,
        rows: Rows,
        filled_rows: Row,
        ledger: Ledger,
        problems: ProblemLog,
    ) -> Workload {
        Workload {
            client,
            rows,
            ledger: Mutex::new(ledger),
            meter: Mutex::default(),
            problems,
            pass_percent: AtomicU64::new(0),
            deliveries: Mutex::default(),
            filled_rows,
            is_halved: AtomicBool::new(false),
            rng: Rng::from_os(),
        }
    }

    pub(crate) fn avoid_deleted_half(&self) {
        self.is_halved.store(true, Ordering::SeqCst);
    }

    /// Performs one random operation.
    pub(super) async fn operate(&self) -> client::Result<()> {
        let versions = match Operation::at_percentile(self.rng.below(100)) {
            Operation::Get => return self.get(self.skewed_row()).await,
            Operation::Scan => return self.scan(self.skewed_range()).await,
            Operation::WriteOneRow => self.begin_changes(1),
            Operation::WriteSeveralRows => self.begin_changes(TRANSACTION_ROWS),
            Operation::Insert => self.begin_insert(),
        };

        self.write(versions).await?;
        self.meter.lock().count_write(Instant::now());
        Ok(())
    }

    /// Picks by Zipf's law: the row of rank n is picked 1/n as often as the hottest.
    fn skewed_row(&self) -> Row {
        let count = u64::from(self.filled_rows);
        let fraction = self.rng.u64() as f64 / u64::MAX as f64;

        let rank = ((count + 1) as f64).powf(fraction) as u64;
        let row = (rank * SCATTER % count) as Row;

        if self.is_halved.load(Ordering::SeqCst) && is_in_deleted_half(row) {
            row - BLOCK_ROWS
        } else {
            row
        }
    }

    fn skewed_range(&self) -> Range<Row> {
        let start = self.skewed_row();
        let end = start + 1 + self.rng.below(SCAN_ROWS_MAX) as Row;

        start..end.min(self.filled_rows)
    }

    /// Picks rows that have no write in flight.
    fn begin_changes(&self, count: usize) -> Vec<(Row, Version)> {
        let mut ledger = self.ledger.lock();
        let mut versions = Vec::with_capacity(count);

        for _ in 0..count {
            let mut picks = std::iter::repeat_with(|| self.skewed_row()).take(PICKS_MAX);
            let free_row = picks.find(|row| !ledger.is_in_flight(*row));

            let row = free_row.unwrap_or_else(|| ledger.add_row());
            versions.push((row, ledger.begin_write(row, Intent::Change)));
        }
        versions
    }

    fn begin_insert(&self) -> Vec<(Row, Version)> {
        let mut ledger = self.ledger.lock();
        let row = ledger.add_row();

        vec![(row, ledger.begin_write(row, Intent::Change))]
    }

    /// Commits versions that the ledger has begun, and ends them there.
    pub(super) async fn write(&self, versions: Vec<(Row, Version)>) -> client::Result<()> {
        let result = self.commit(&versions).await;

        let mut ledger = self.ledger.lock();
        for (row, version) in versions {
            if result.is_ok() {
                ledger.acknowledge(row, version);
            }
            ledger.end_write(row);
        }
        result
    }

    async fn commit(&self, versions: &[(Row, Version)]) -> client::Result<()> {
        let mut txn = self.client.begin().await?;
        let start_ts = txn.start_timestamp();

        for &(row, version) in versions {
            match self.rows.value(row, version) {
                Some(value) => txn.put(self.rows.key(row), value).await?,
                None => txn.delete(self.rows.key(row)).await?,
            }
        }

        if let Some(commit_ts) = txn.commit().await? {
            let commit = Commit {
                commit_ts,
                start_ts,
            };
            self.deliveries.lock().expect(commit, versions.len());
        }
        Ok(())
    }

    async fn get(&self, row: Row) -> client::Result<()> {
        let floors = self.ledger.lock().floors(row..row + 1);

        let key = self.rows.key(row).into_bytes();
        let value = self.client.get(&key).await?;

        let pairs = Vec::from_iter(value.map(|value| (key, value)));
        self.check(row..row + 1, floors, &pairs);
        Ok(())
    }

    pub(super) async fn scan(&self, range: Range<Row>) -> client::Result<()> {
        let floors = self.ledger.lock().floors(range.clone());

        let keys = self.rows.key(range.start)..self.rows.key(range.end);
        let snapshot = self.client.snapshot().await?;
        let pairs: Vec<Pair> = snapshot.scan(keys).try_collect().await?;

        self.check(range, floors, &pairs);
        Ok(())
    }

    /// Returns the row and the version of a pair. Reports one that this run has not written.
    pub(super) fn identify(&self, key: &[u8], value: &[u8]) -> Option<(Row, Version)> {
        let row = self.rows.row_of(key);
        let identity = row.and_then(|row| Some((row, self.rows.version_of(row, value)?)));

        if identity.is_none() {
            let description = format!("{} has a value that was never written", key.escape_ascii());
            self.problems.report(Problem::WrongValue, &description);
        }
        identity
    }

    /// Judges the result of a read of `range`.
    fn check(&self, range: Range<Row>, floors: Vec<Version>, pairs: &[Pair]) {
        let identified = pairs
            .iter()
            .filter_map(|(key, value)| self.identify(key, value));
        let found = BTreeMap::from_iter(identified);

        let is_in_range = found.keys().all(|row| range.contains(row));
        if !is_in_range || !pairs.is_sorted_by(|left, right| left.0 < right.0) {
            let description = format!("a read of the rows {range:?} has returned {found:?}");
            self.problems.report(Problem::WrongValue, &description);
        }

        let mut ledger = self.ledger.lock();
        for (row, floor) in range.zip(floors) {
            if let Err(description) = ledger.record_read(row, floor, found.get(&row).copied()) {
                self.problems.report(Problem::WrongValue, &description);
            }
        }
    }
}
