//! The versions that each row may have, which is all that a run remembers of its writes.
//!
//! 1. A row has one write in flight at most, and each write has a higher version than the last.
//! 2. A write that has failed may still commit, but not after a later one, which conflicts with it.
//! 3. So a read must return a version from the one acknowledged before it began, up to the one
//!    attempted before it ended.
//! 4. A killed run has forgotten its last attempts. The first read of a row then accepts any later
//!    version, and some later version is always a deletion, so that read cannot notice a lost row.

use std::collections::HashSet;
use std::ops::Range;

use anyhow::{bail, ensure};

use super::rows::{Row, Rows, Version};

#[derive(Clone, Copy, Debug)]
struct Entry {
    acknowledged: Version,
    attempted: Attempted,
}

/// The last version of a row that the run has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempted {
    Known(Version),
    /// The run was killed, and has not read the row since.
    Unknown,
}

impl Entry {
    const UNWRITTEN: Entry = Entry {
        acknowledged: 0,
        attempted: Attempted::Known(0),
    };
}

/// When a ledger was saved. It is the first byte of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Saved {
    BeforeMoreWrites = 0,
    AfterLastWrite = 1,
}

/// What a write is to do to a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Intent {
    /// Write the next version, be it a value or a deletion.
    Change,
    /// Write the first version, unless one is acknowledged.
    Fill,
    /// Delete the row, unless it is known to be absent.
    Delete,
}

pub(crate) struct Ledger {
    rows: Rows,
    /// By row.
    entries: Vec<Entry>,
    in_flight: HashSet<Row>,
    /// Whether the cluster may have rows beyond `entries`.
    may_lack_rows: bool,
}

impl Ledger {
    pub(crate) fn new(rows: Rows, count: Row) -> Ledger {
        Ledger {
            rows,
            entries: vec![Entry::UNWRITTEN; count as usize],
            in_flight: HashSet::new(),
            may_lack_rows: false,
        }
    }

    /// Returns whether the cluster may have writes that a kill has erased from this ledger.
    pub(crate) fn lacks_writes(&self) -> bool {
        let is_unknown = |entry: &Entry| entry.attempted == Attempted::Unknown;

        self.may_lack_rows || self.entries.iter().any(is_unknown)
    }

    pub(crate) fn encode(&self, saved: Saved) -> Vec<u8> {
        // A run may stop again before it has read all rows after a kill.
        let saved = if self.lacks_writes() {
            Saved::BeforeMoreWrites
        } else {
            saved
        };

        let mut bytes = Vec::with_capacity(1 + self.entries.len() * size_of::<[Version; 2]>());
        bytes.push(saved as u8);

        for entry in &self.entries {
            let attempted = match entry.attempted {
                Attempted::Known(version) => version,
                Attempted::Unknown => entry.acknowledged,
            };

            bytes.extend(entry.acknowledged.to_be_bytes());
            bytes.extend(attempted.to_be_bytes());
        }
        bytes
    }

    pub(crate) fn decode(rows: Rows, bytes: &[u8]) -> anyhow::Result<Ledger> {
        let Some((&saved, bytes)) = bytes.split_first() else {
            bail!("the ledger is empty");
        };
        let is_final = saved == Saved::AfterLastWrite as u8;

        let (versions, _) = bytes.as_chunks();
        let (pairs, _) = versions.as_chunks();
        ensure!(size_of_val(pairs) == bytes.len(), "the ledger is truncated");

        let entries = pairs.iter().map(|&[acknowledged, attempted]| Entry {
            acknowledged: Version::from_be_bytes(acknowledged),
            attempted: if is_final {
                Attempted::Known(Version::from_be_bytes(attempted))
            } else {
                Attempted::Unknown
            },
        });

        Ok(Ledger {
            rows,
            entries: entries.collect(),
            in_flight: HashSet::new(),
            may_lack_rows: !is_final,
        })
    }

    pub(super) fn row_count(&self) -> Row {
        self.entries.len() as Row
    }

    pub(super) fn add_row(&mut self) -> Row {
        self.entries.push(Entry::UNWRITTEN);
        self.row_count() - 1
    }

    /// Takes the last row that the cluster has. Fails if this run cannot have written it.
    pub(super) fn extend_to(&mut self, last_row: Row) -> Result<(), String> {
        let may_lack_rows = std::mem::take(&mut self.may_lack_rows);

        if last_row < self.row_count() {
            return Ok(());
        }
        if !may_lack_rows {
            return Err(format!("{} was never written", self.rows.key(last_row)));
        }

        let unknown = Entry {
            acknowledged: 0,
            attempted: Attempted::Unknown,
        };
        self.entries.resize(last_row as usize + 1, unknown);
        Ok(())
    }

    pub(super) fn is_in_flight(&self, row: Row) -> bool {
        self.in_flight.contains(&row)
    }

    pub(super) fn needs(&self, row: Row, intent: Intent) -> bool {
        let entry = self.entries[row as usize];

        match intent {
            Intent::Change => true,
            Intent::Fill => entry.acknowledged == 0,
            Intent::Delete => {
                let is_settled = entry.attempted == Attempted::Known(entry.acknowledged);

                !is_settled || !self.rows.is_absent(row, entry.acknowledged)
            }
        }
    }

    /// Returns the version to write.
    pub(super) fn begin_write(&mut self, row: Row, intent: Intent) -> Version {
        assert!(self.in_flight.insert(row), "row {row} has two writes");

        let entry = &mut self.entries[row as usize];
        let Attempted::Known(last_version) = entry.attempted else {
            panic!("row {row} has not been read since the kill");
        };

        let version = match intent {
            Intent::Change | Intent::Fill => last_version + 1,
            Intent::Delete => self.rows.first_absent(row, last_version + 1),
        };
        entry.attempted = Attempted::Known(version);
        version
    }

    pub(super) fn acknowledge(&mut self, row: Row, version: Version) {
        self.entries[row as usize].acknowledged = version;
    }

    pub(super) fn end_write(&mut self, row: Row) {
        self.in_flight.remove(&row);
    }

    /// Returns the oldest version of each row that a read may return if it begins now.
    pub(super) fn floors(&self, rows: Range<Row>) -> Vec<Version> {
        let entries = &self.entries[rows.start as usize..rows.end as usize];

        entries.iter().map(|entry| entry.acknowledged).collect()
    }

    /// Judges a read that has just ended. `found` is `None` if the row was absent.
    ///
    /// The first read of a row after a kill also sets its versions to the one that it has found.
    pub(super) fn record_read(
        &mut self,
        row: Row,
        floor: Version,
        found: Option<Version>,
    ) -> Result<(), String> {
        let entry = &mut self.entries[row as usize];
        let version = found.unwrap_or_else(|| self.rows.first_absent(row, floor));

        let ceiling = match entry.attempted {
            Attempted::Known(attempted) => attempted,
            Attempted::Unknown => {
                let learned = version.max(floor);

                entry.acknowledged = learned;
                entry.attempted = Attempted::Known(learned);
                learned
            }
        };

        if (floor..=ceiling).contains(&version) {
            return Ok(());
        }

        let key = self.rows.key(row);
        let found = found.map_or("no value".to_owned(), |found| format!("version {found}"));
        Err(format!(
            "{key} has {found}, but version {floor} was acknowledged, and {ceiling} was the last \
             sent"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROW: Row = 7;

    /// Returns a ledger in which version 2 is acknowledged, and version 3 has failed.
    fn ledger() -> Ledger {
        let rows = Rows::for_tests();
        assert!((1..=4).all(|version| !rows.is_absent(ROW, version)));

        let mut ledger = Ledger::new(rows, ROW + 1);
        for _ in 0..3 {
            ledger.begin_write(ROW, Intent::Change);
            ledger.end_write(ROW);
        }
        ledger.acknowledge(ROW, 2);
        ledger
    }

    fn accepts(ledger: &mut Ledger, found: Option<Version>) -> bool {
        let floor = ledger.floors(ROW..ROW + 1)[0];

        ledger.record_read(ROW, floor, found).is_ok()
    }

    fn reopened(saved: Saved) -> Ledger {
        Ledger::decode(Rows::for_tests(), &ledger().encode(saved)).unwrap()
    }

    #[test]
    fn read_must_find_the_acknowledged_version_or_a_later_attempt() {
        for mut ledger in [ledger(), reopened(Saved::AfterLastWrite)] {
            let found = [None, Some(1), Some(2), Some(3), Some(4)];
            let verdicts = found.map(|found| accepts(&mut ledger, found));

            assert_eq!(verdicts, [false, false, true, true, false]);
            assert!(ledger.extend_to(ROW + 1).is_err());
        }
    }

    #[test]
    fn deleted_row_must_not_return() {
        let mut ledger = ledger();

        let version = ledger.begin_write(ROW, Intent::Delete);
        assert!(accepts(&mut ledger, None) && accepts(&mut ledger, Some(2)));
        assert!(ledger.needs(ROW, Intent::Delete));

        ledger.acknowledge(ROW, version);
        assert!(accepts(&mut ledger, None) && !accepts(&mut ledger, Some(2)));
        assert!(!ledger.needs(ROW, Intent::Delete));
    }

    #[test]
    fn ledger_of_a_killed_run_lacks_writes_even_after_a_regular_stop() {
        assert!(!reopened(Saved::AfterLastWrite).lacks_writes());

        let killed = reopened(Saved::BeforeMoreWrites);
        assert!(killed.lacks_writes());

        let bytes = killed.encode(Saved::AfterLastWrite);
        let mut stopped = Ledger::decode(Rows::for_tests(), &bytes).unwrap();
        assert!(stopped.lacks_writes());
        assert!(stopped.extend_to(ROW + 1).is_ok());
    }

    #[test]
    fn killed_run_learns_its_last_writes_from_the_cluster() {
        assert!(!accepts(&mut reopened(Saved::BeforeMoreWrites), Some(1)));

        let mut ledger = reopened(Saved::BeforeMoreWrites);
        assert!(accepts(&mut ledger, Some(4)));
        assert!(!accepts(&mut ledger, Some(3)));
        assert_eq!(ledger.begin_write(ROW, Intent::Change), 5);

        ledger.extend_to(ROW + 2).unwrap();
        assert_eq!(ledger.row_count(), ROW + 3);
    }
}
