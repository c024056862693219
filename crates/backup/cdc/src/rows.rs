//! Turns scanned entries and applied commands into rows. It reads nothing from the engine.
//!
//! | a command puts | row |
//! |---|---|
//! | a `Put` or `Delete` lock | `PREWRITE` |
//! | such a lock without its long value, as a heartbeat does | none |
//! | a `Put` or `Delete` record | `COMMIT`, or `COMMITTED` if the command is a 1PC |
//! | a `Rollback` record | `ROLLBACK` |
//! | an old record again, with a GC fence | `ROLLBACK` of the transaction that began at its key |
//! | a raw value under API V2 | `COMMITTED` |

use std::collections::HashMap;

use api_version::{ApiV2, KvFormat as _};
use change_feed::{End, KeyKinds, Mutation, OldVersion, Scanned, is_one_pc, puts_and_deletes};
use engine_traits::Cf;
use kvproto::cdcpb::{Event_LogType as LogType, Event_Row, Event_Row_OpType as OpType};
use kvproto::raft_cmdpb::RaftCmdRequest;
use txn_types::{Key, KeyRange, Lock, LockType, LockValue, TimeStamp, Write, WriteType};

/// The bits of `txn_source` that a change feed sets when it writes into this cluster.
pub(crate) const SOURCE_CHANGE_FEED: u64 = 0xff;
/// The bits of DDL jobs that rewrite rows, and the bit of imports and log restores.
pub(crate) const SOURCE_NOT_REPLICATED: u64 = 0x1_ff00;

/// The first byte of each raw key under API V2.
const RAW_PREFIX: u8 = b'r';

/// A row whose old value is still to be read.
pub(crate) struct Row {
    pub(crate) message: Event_Row,
    /// The version with the old value, if the row has one.
    pub(crate) old_version: Option<OldVersion>,
}

impl Row {
    fn new(log_type: LogType, key: &[u8], start_ts: TimeStamp) -> Result<Row, End> {
        let mut message = Event_Row::default();
        message.set_field_type(log_type);
        message.set_key(Key::raw_from_encoded(key).map_err(unreadable)?);
        message.set_start_ts(start_ts.into_inner());

        Ok(Row {
            message,
            old_version: None,
        })
    }

    pub(crate) fn initialized() -> Row {
        let mut message = Event_Row::default();
        message.set_field_type(LogType::INITIALIZED);

        Row {
            message,
            old_version: None,
        }
    }
}

fn unreadable(error: impl ToString) -> End {
    End::Unreadable(error.to_string())
}

/// Which versions of a raw key the incremental scan delivers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RawHistory {
    /// TiKV-CDC expects no other.
    Newest,
    All,
}

/// What one subscription gets.
pub(crate) struct RowFilter {
    /// Encoded keys.
    pub(crate) range: KeyRange,
    pub(crate) kinds: KeyKinds,
    pub(crate) checkpoint: TimeStamp,
    /// A transaction with any of these bits in its `txn_source` is left out.
    pub(crate) dropped_sources: u64,
    pub(crate) raw_history: RawHistory,
    /// The raw key that the scan has delivered last.
    pub(crate) last_raw_key: Vec<u8>,
}

impl RowFilter {
    pub(crate) fn rows_of_scan(&mut self, chunk: Vec<Scanned>) -> Result<Vec<Row>, End> {
        let mut rows = Vec::with_capacity(chunk.len());

        for scanned in chunk {
            let row = match scanned {
                Scanned::Lock {
                    key,
                    lock,
                    long_value,
                } => self.prewrite(&key, *lock, long_value)?,
                Scanned::Commit {
                    key,
                    commit_ts,
                    write,
                    long_value,
                } => self.commit(LogType::COMMITTED, &key, commit_ts, write, long_value)?,
                Scanned::Raw { key, ts, stored } => {
                    if self.raw_history == RawHistory::Newest && key == self.last_raw_key {
                        continue;
                    }

                    let row = self.raw(&key, ts, &stored)?;
                    self.last_raw_key = key;
                    row
                }
            };
            rows.extend(row);
        }
        Ok(rows)
    }

    pub(crate) fn rows_of_command(&self, command: &RaftCmdRequest) -> Result<Vec<Row>, End> {
        let mut long_values = HashMap::new();
        let mut rows = Vec::new();

        for (key, value) in self.puts_in(command, Cf::Default) {
            if self.kinds != KeyKinds::Raw {
                long_values.insert(key, value);
            } else if key.first() == Some(&RAW_PREFIX) {
                let (key, ts) = Key::split_on_ts_for(key).map_err(unreadable)?;
                rows.extend(self.raw(key, ts, value)?);
            }
        }
        if self.kinds == KeyKinds::Raw {
            return Ok(rows);
        }

        let long_value = |key: &[u8], start_ts| {
            let versioned_key = Key::from_encoded_slice(key).append_ts(start_ts);
            let value = long_values.get(versioned_key.as_encoded());
            value.map(|value| value.to_vec())
        };

        for Mutation { cf, key, value } in puts_and_deletes(command) {
            let Some(value) = value.filter(|_| self.range.contains(key)) else {
                continue;
            };

            rows.extend(match cf {
                Cf::Lock => self.row_of_lock(key, value, long_value)?,
                Cf::Write => self.row_of_record(key, value, is_one_pc(command), long_value)?,
                Cf::Default | Cf::Raft => None,
            });
        }
        Ok(rows)
    }

    fn puts_in<'a>(
        &self,
        command: &'a RaftCmdRequest,
        cf: Cf,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        puts_and_deletes(command)
            .filter(move |mutation| mutation.cf == cf && self.range.contains(mutation.key))
            .filter_map(|mutation| Some((mutation.key, mutation.value?)))
    }

    fn row_of_lock(
        &self,
        key: &[u8],
        value: &[u8],
        long_value_of: impl Fn(&[u8], TimeStamp) -> Option<Vec<u8>>,
    ) -> Result<Option<Row>, End> {
        if LockValue::is_shared(value) {
            return Ok(None);
        }
        let lock = Lock::parse(value).map_err(unreadable)?;

        match (lock.lock_type, &lock.short_value) {
            (LockType::Put, None) => match long_value_of(key, lock.ts) {
                Some(long_value) => self.prewrite(key, lock, Some(long_value)),
                None => Ok(None),
            },
            (LockType::Put | LockType::Delete, _) => self.prewrite(key, lock, None),
            _ => Ok(None),
        }
    }

    fn row_of_record(
        &self,
        versioned_key: &[u8],
        value: &[u8],
        is_one_pc: bool,
        long_value_of: impl Fn(&[u8], TimeStamp) -> Option<Vec<u8>>,
    ) -> Result<Option<Row>, End> {
        let (key, ts) = Key::split_on_ts_for(versioned_key).map_err(unreadable)?;
        let write = Write::parse(value).map_err(unreadable)?;

        // A rollback has met a commit at its own timestamp, and has marked that record instead of
        // replacing it. The commit itself is old news.
        if write.gc_fence.is_some() {
            return Row::new(LogType::ROLLBACK, key, ts).map(Some);
        }

        match write.write_type {
            WriteType::Lock => Ok(None),
            WriteType::Rollback => Row::new(LogType::ROLLBACK, key, write.start_ts).map(Some),
            WriteType::Put | WriteType::Delete if is_one_pc => {
                let is_long = write.write_type == WriteType::Put && write.short_value.is_none();
                let long_value = is_long.then(|| long_value_of(key, write.start_ts));

                let missing = || unreadable("a one-phase commit lacks its value");
                let long_value = long_value.map(|value| value.ok_or_else(missing));
                self.commit(LogType::COMMITTED, key, ts, write, long_value.transpose()?)
            }
            WriteType::Put | WriteType::Delete => {
                self.commit(LogType::COMMIT, key, ts, write, None)
            }
        }
    }

    fn prewrite(
        &self,
        key: &[u8],
        lock: Lock,
        long_value: Option<Vec<u8>>,
    ) -> Result<Option<Row>, End> {
        if lock.txn_source & self.dropped_sources != 0 {
            return Ok(None);
        }

        let mut row = Row::new(LogType::PREWRITE, key, lock.ts)?;

        // Only a flashback names its primary by the encoded key.
        row.old_version = Some(match lock.primary == key {
            true => OldVersion::BeforeCommit(lock.ts),
            false => OldVersion::At(lock.ts.max(lock.for_update_ts)),
        });

        let message = &mut row.message;
        message.set_op_type(match lock.lock_type {
            LockType::Delete => OpType::DELETE,
            _ => OpType::PUT,
        });
        message.set_value(lock.short_value.or(long_value).unwrap_or_default());
        message.set_txn_source(lock.txn_source);
        Ok(Some(row))
    }

    fn commit(
        &self,
        log_type: LogType,
        key: &[u8],
        commit_ts: TimeStamp,
        write: Write,
        long_value: Option<Vec<u8>>,
    ) -> Result<Option<Row>, End> {
        // A `COMMIT` is sent at any timestamp, because it also frees the client's `PREWRITE`.
        let is_complete = log_type == LogType::COMMITTED;
        let is_too_old = is_complete && commit_ts <= self.checkpoint;
        if is_too_old || write.txn_source & self.dropped_sources != 0 {
            return Ok(None);
        }

        let mut row = Row::new(log_type, key, write.start_ts)?;
        row.old_version = is_complete.then(|| OldVersion::At(commit_ts.prev()));

        let message = &mut row.message;
        message.set_commit_ts(commit_ts.into_inner());
        message.set_op_type(match write.write_type {
            WriteType::Delete => OpType::DELETE,
            _ => OpType::PUT,
        });
        message.set_value(write.short_value.or(long_value).unwrap_or_default());
        message.set_txn_source(write.txn_source);
        Ok(Some(row))
    }

    fn raw(&self, key: &[u8], ts: TimeStamp, stored: &[u8]) -> Result<Option<Row>, End> {
        if ts <= self.checkpoint {
            return Ok(None);
        }

        let value = ApiV2::decode_raw_value(stored).map_err(unreadable)?;
        let mut row = Row::new(LogType::COMMITTED, key, ts)?;

        let message = &mut row.message;
        message.set_commit_ts(ts.into_inner());
        message.set_op_type(match value.is_delete {
            true => OpType::DELETE,
            false => OpType::PUT,
        });
        message.set_value(value.user_value.to_vec());
        message.set_expire_ts_unix_secs(value.expire_ts.unwrap_or_default());
        Ok(Some(row))
    }
}

#[cfg(test)]
mod tests;
