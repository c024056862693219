//! Joins the rows of one subscription into committed changes.
//!
//! A `COMMIT` has no long value and no old value: both are in its `PREWRITE`. TiKV may send a
//! `COMMIT` or a `ROLLBACK` before the `PREWRITE` that its incremental scan finds, so those wait
//! for `INITIALIZED`.

use std::collections::HashMap;

use kvproto::cdcpb::{Event_LogType as LogType, Event_Row, Event_Row_OpType as OpType};
use txn_types::TimeStamp;

use super::Change;
use super::wire::has_old_value;
use crate::{Error, Result};

/// The memory of a buffered row or change besides its key and values.
const ENTRY_OVERHEAD_BYTES: usize = 192;

/// A change with a request key, and its commit timestamp.
pub(super) type Committed = (TimeStamp, Change);

pub(super) fn bytes_of_change(change: &Change) -> usize {
    let values = change.value.iter().chain(&change.previous);
    ENTRY_OVERHEAD_BYTES + 2 * change.key.len() + values.map(Vec::len).sum::<usize>()
}

fn bytes_of_row(row: &Event_Row) -> usize {
    ENTRY_OVERHEAD_BYTES + 2 * row.key.len() + row.value.len() + row.old_value.len()
}

pub(super) struct Matcher {
    /// The commits up to here are not news.
    checkpoint: TimeStamp,
    /// By key and start timestamp.
    prewrites: HashMap<(Vec<u8>, u64), Event_Row>,
    /// The commits and rollbacks that have found no prewrite. `None` after `INITIALIZED`.
    unmatched: Option<Vec<Event_Row>>,
    bytes: usize,
}

impl Matcher {
    pub(super) fn new(checkpoint: TimeStamp) -> Matcher {
        Matcher {
            checkpoint,
            prewrites: HashMap::new(),
            unmatched: Some(Vec::new()),
            bytes: 0,
        }
    }

    pub(super) fn is_initialized(&self) -> bool {
        self.unmatched.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, row: Event_Row, committed: &mut Vec<Committed>) -> Result<()> {
        match row.get_field_type() {
            LogType::PREWRITE => self.add_prewrite(row),
            LogType::COMMIT | LogType::ROLLBACK => self.end_prewrite(row, committed)?,
            LogType::COMMITTED => committed.extend(self.change_of(row)),
            LogType::INITIALIZED => {
                for row in self.unmatched.take().unwrap_or_default() {
                    self.bytes -= bytes_of_row(&row);
                    self.end_prewrite(row, committed)?;
                }
            }
            LogType::UNKNOWN => {}
        }
        Ok(())
    }

    /// A pipelined transaction may write a key again. The last value counts.
    fn add_prewrite(&mut self, row: Event_Row) {
        self.bytes += bytes_of_row(&row);

        if let Some(replaced) = self.prewrites.insert((row.key.clone(), row.start_ts), row) {
            self.bytes -= bytes_of_row(&replaced);
        }
    }

    fn end_prewrite(&mut self, mut end: Event_Row, committed: &mut Vec<Committed>) -> Result<()> {
        let name = (end.take_key(), end.start_ts);
        let is_commit = end.get_field_type() == LogType::COMMIT;

        if let Some(mut prewrite) = self.prewrites.remove(&name) {
            self.bytes -= bytes_of_row(&prewrite);
            if is_commit {
                prewrite.set_commit_ts(end.commit_ts);
                prewrite.set_op_type(end.get_op_type());
                committed.extend(self.change_of(prewrite));
            }
            return Ok(());
        }

        let (key, start_ts) = name;
        match &mut self.unmatched {
            Some(unmatched) => {
                end.set_key(key);
                self.bytes += bytes_of_row(&end);
                unmatched.push(end);
                Ok(())
            }
            None if is_commit && end.commit_ts > self.checkpoint.into_inner() => {
                Err(Error::rejected(format!(
                    "the transaction {start_ts} has committed the key \"{}\" without a prewrite",
                    key.escape_ascii()
                )))
            }
            None => Ok(()),
        }
    }

    fn change_of(&self, row: Event_Row) -> Option<Committed> {
        let commit_ts = TimeStamp::new(row.commit_ts);
        let is_put = row.get_op_type() == OpType::PUT;
        let has_previous = has_old_value(&row);

        let change = Change {
            key: row.key,
            value: is_put.then_some(row.value),
            previous: has_previous.then_some(row.old_value),
            start_ts: row.start_ts.into(),
            expires_at: Some(row.expire_ts_unix_secs).filter(|seconds| *seconds > 0),
        };
        (commit_ts > self.checkpoint).then_some((commit_ts, change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKPOINT: u64 = 10;

    fn row(log_type: LogType, value: &str, start_ts: u64, commit_ts: u64) -> Event_Row {
        let mut row = Event_Row::default();
        row.set_field_type(log_type);
        row.set_op_type(OpType::PUT);
        row.set_key(b"key".to_vec());
        row.set_value(value.into());
        row.set_start_ts(start_ts);
        row.set_commit_ts(commit_ts);
        row
    }

    /// Returns each commit timestamp with its value, and checks that no row is left over.
    fn changes_of(rows: Vec<Event_Row>) -> Result<Vec<(u64, Vec<u8>)>> {
        let mut matcher = Matcher::new(CHECKPOINT.into());
        let mut committed = Vec::new();
        for row in rows {
            matcher.add(row, &mut committed)?;
        }
        assert_eq!(matcher.bytes(), 0);

        let summary = |(ts, change): Committed| (ts.into_inner(), change.value.unwrap());
        Ok(committed.into_iter().map(summary).collect())
    }

    #[test]
    fn commit_takes_the_value_of_the_last_prewrite() {
        let changes = changes_of(vec![
            row(LogType::INITIALIZED, "", 0, 0),
            row(LogType::PREWRITE, "first", 20, 0),
            row(LogType::PREWRITE, "second", 20, 0),
            row(LogType::COMMIT, "", 20, 25),
        ]);

        assert_eq!(changes, Ok(vec![(25, b"second".to_vec())]));
    }

    #[test]
    fn commit_and_rollback_may_overtake_the_scan() {
        let changes = changes_of(vec![
            row(LogType::ROLLBACK, "", 15, 0),
            row(LogType::COMMIT, "", 20, 25),
            row(LogType::PREWRITE, "rolled back", 15, 0),
            row(LogType::PREWRITE, "committed", 20, 0),
            row(LogType::INITIALIZED, "", 0, 0),
        ]);

        assert_eq!(changes, Ok(vec![(25, b"committed".to_vec())]));
    }

    #[test]
    fn commit_at_the_checkpoint_is_not_news() {
        let changes = changes_of(vec![
            row(LogType::PREWRITE, "old", 5, 0),
            row(LogType::INITIALIZED, "", 0, 0),
            row(LogType::COMMIT, "", 5, CHECKPOINT),
        ]);

        assert_eq!(changes, Ok(Vec::new()));
    }

    #[test]
    fn commit_without_a_prewrite_is_not_skipped() {
        let changes = changes_of(vec![
            row(LogType::INITIALIZED, "", 0, 0),
            row(LogType::COMMIT, "", 20, 25),
        ]);

        assert!(matches!(changes, Err(Error::Rejected(_))), "{changes:?}");
    }
}
