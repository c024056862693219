//! All stored MVCC state of one key, for debugging.

use engine_traits::{Cf, IterOptions, ReadOptions};
use kv::Snapshot;
use kvproto_core::kvrpcpb;
use txn_types::{Key, LastChange, Lock, LockValue, TimeStamp, Value, Write, WriteType};

use crate::cursor::{Cursor, append_after_versions};
use crate::{Error, Result, Statistics};

/// The lock, write records and long values of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MvccInfo {
    /// Its lock.
    pub lock: Option<LockValue>,
    /// Its records with their commit timestamps, newest first.
    pub writes: Vec<(TimeStamp, Write)>,
    /// Its long values with the start timestamps of their writers, newest first.
    pub values: Vec<(TimeStamp, Value)>,
}

impl MvccInfo {
    /// Converts this into the protobuf message. It includes only the first of several shared locks,
    /// and omits the position of a record's last change.
    #[must_use]
    pub fn into_proto(self) -> kvrpcpb::MvccInfo {
        let lock = match self.lock {
            Some(LockValue::Exclusive(lock)) => Some(lock),
            Some(LockValue::Shared(locks)) => locks.iter().next().cloned(),
            None => None,
        };
        let mut info = kvrpcpb::MvccInfo::default();
        if let Some(lock) = lock {
            info.set_lock(lock_to_proto(lock));
        }
        for (commit_ts, write) in self.writes {
            info.writes.push(write_to_proto(commit_ts, write));
        }
        for (start_ts, value) in self.values {
            info.values.push(value_to_proto(start_ts, value));
        }
        info
    }
}

fn lock_to_proto(lock: Lock) -> kvrpcpb::MvccLock {
    let mut out = kvrpcpb::MvccLock::default();
    out.set_field_type(lock.lock_type.to_op());
    out.set_start_ts(lock.ts.into_inner());
    out.set_primary(lock.primary);
    out.set_short_value(lock.short_value.unwrap_or_default());
    match lock.last_change {
        LastChange::Unknown => {}
        LastChange::NotExist => out.set_versions_to_last_change(1),
        LastChange::Exist { ts, versions } => {
            out.set_last_change_ts(ts.into_inner());
            out.set_versions_to_last_change(versions);
        }
    }
    out
}

fn write_to_proto(commit_ts: TimeStamp, write: Write) -> kvrpcpb::MvccWrite {
    let mut out = kvrpcpb::MvccWrite::default();
    out.set_field_type(match write.write_type {
        WriteType::Put => kvrpcpb::Op::Put,
        WriteType::Delete => kvrpcpb::Op::Del,
        WriteType::Lock => kvrpcpb::Op::Lock,
        WriteType::Rollback => kvrpcpb::Op::Rollback,
    });
    out.set_start_ts(write.start_ts.into_inner());
    out.set_commit_ts(commit_ts.into_inner());
    out.set_short_value(write.short_value.unwrap_or_default());
    out.set_has_overlapped_rollback(write.has_overlapped_rollback);
    if let Some(fence) = write.gc_fence {
        out.set_has_gc_fence(true);
        out.set_gc_fence(fence.into_inner());
    }
    if write.last_change == LastChange::NotExist {
        out.set_versions_to_last_change(1);
    }
    out
}

fn value_to_proto(start_ts: TimeStamp, value: Value) -> kvrpcpb::MvccValue {
    let mut out = kvrpcpb::MvccValue::default();
    out.set_start_ts(start_ts.into_inner());
    out.set_value(value);
    out
}

/// Returns all stored state of `key`. `fits` is called with the size of each record and value, and
/// collection stops when it returns `false`.
pub fn mvcc_info<S: Snapshot>(
    snapshot: &S,
    key: &Key,
    statistics: &mut Statistics,
    mut fits: impl FnMut(usize) -> bool,
) -> Result<MvccInfo> {
    let mut info = mvcc_records(snapshot, key, statistics, &mut fits)?;
    let mut cursor = versions(snapshot, Cf::Default, key)?;
    let mut valid = cursor.seek_to_first()?;
    while valid && fits(cursor.value().len()) {
        let ts = Key::decode_ts_from(cursor.key())
            .map_err(|error| Error::corruption(Cf::Default, cursor.key(), error))?;
        info.values.push((ts, cursor.value().to_vec()));
        cursor.count_processed();
        valid = cursor.next()?;
    }
    statistics.data.add(&cursor.take_statistics());
    Ok(info)
}

/// Like [`mvcc_info()`], but does not read long values.
pub fn mvcc_records<S: Snapshot>(
    snapshot: &S,
    key: &Key,
    statistics: &mut Statistics,
    mut fits: impl FnMut(usize) -> bool,
) -> Result<MvccInfo> {
    statistics.lock.get += 1;
    let lock = snapshot
        .get_with(
            Cf::Lock,
            key,
            &ReadOptions {
                fill_cache: false,
                ..ReadOptions::default()
            },
            LockValue::parse,
        )?
        .transpose()
        .map_err(|error| Error::corruption(Cf::Lock, key.as_encoded(), error))?;

    let mut writes = Vec::new();
    let mut cursor = versions(snapshot, Cf::Write, key)?;
    let mut valid = cursor.seek_to_first()?;
    while valid && fits(cursor.value().len()) {
        writes.push((cursor.version()?.1, cursor.write()?.to_owned()));
        cursor.count_processed();
        valid = cursor.next()?;
    }
    statistics.write.add(&cursor.take_statistics());
    Ok(MvccInfo {
        lock,
        writes,
        values: Vec::new(),
    })
}

/// The result of one step of a [`StartTsSearch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// The transaction has a record or a lock on this key.
    Found(Key),
    /// The search is complete, and there is no such key.
    End,
    /// The step has used up its budget of entries.
    Pause,
}

/// A search for the first key on which a transaction left a write record or a lock. It scans every
/// entry, which may take hours.
pub struct StartTsSearch<S: Snapshot> {
    snapshot: S,
    start_ts: TimeStamp,
    /// Records first, then locks.
    cf: Cf,
    cursor: Cursor<S::Iter>,
    /// Whether the cursor is on an entry that was already checked.
    begun: bool,
}

impl<S: Snapshot> StartTsSearch<S> {
    /// Creates a search for the transaction `start_ts` in `snapshot`.
    pub fn new(snapshot: S, start_ts: TimeStamp) -> Result<Self> {
        Ok(Self {
            start_ts,
            cf: Cf::Write,
            cursor: Cursor::new(snapshot.iter(Cf::Write, everything())?),
            begun: false,
            snapshot,
        })
    }

    /// Scans up to `entries` entries and adds the cost to `statistics`. Do not call it again after
    /// the end.
    pub fn step(&mut self, entries: usize, statistics: &mut Statistics) -> Result<Search> {
        let found = self.search(entries, statistics);
        self.count(statistics);
        found
    }

    fn search(&mut self, entries: usize, statistics: &mut Statistics) -> Result<Search> {
        for _ in 0..entries {
            let valid = match std::mem::replace(&mut self.begun, true) {
                true => self.cursor.next()?,
                false => self.cursor.seek_to_first()?,
            };
            if valid {
                if let Some(key) = self.key_of_it()? {
                    return Ok(Search::Found(key));
                }
            } else if self.cf == Cf::Lock {
                return Ok(Search::End);
            } else {
                self.count(statistics);
                self.cf = Cf::Lock;
                self.cursor = Cursor::new(self.snapshot.iter(Cf::Lock, everything())?);
                self.begun = false;
            }
        }
        Ok(Search::Pause)
    }

    /// The key of the entry under the cursor, if the transaction left that.
    fn key_of_it(&self) -> Result<Option<Key>> {
        let cursor = &self.cursor;
        if cursor.is_on_raw_key(self.cf) {
            return Ok(None);
        }

        if self.cf == Cf::Write {
            let is_its = cursor.write()?.start_ts == self.start_ts;
            return Ok(match is_its {
                true => Some(Key::from_encoded_slice(cursor.version()?.0)),
                false => None,
            });
        }
        let lock = LockValue::parse(cursor.value())
            .map_err(|error| Error::corruption(Cf::Lock, cursor.key(), error))?;
        let is_its = lock.lock_of(self.start_ts).is_some();
        Ok(is_its.then(|| Key::from_encoded_slice(cursor.key())))
    }

    fn count(&mut self, statistics: &mut Statistics) {
        let cost = self.cursor.take_statistics();
        match self.cf {
            Cf::Lock => statistics.lock.add(&cost),
            _ => statistics.write.add(&cost),
        }
    }
}

fn versions<S: Snapshot>(snapshot: &S, cf: Cf, key: &Key) -> Result<Cursor<S::Iter>> {
    let mut upper = key.as_encoded().to_vec();
    append_after_versions(&mut upper);
    let bounds = IterOptions::between(key.as_encoded(), upper);
    let options = IterOptions {
        fill_cache: false,
        ..bounds
    };
    Ok(Cursor::new(snapshot.iter(cf, options)?))
}

fn everything() -> IterOptions {
    IterOptions {
        fill_cache: false,
        ..IterOptions::default()
    }
}
