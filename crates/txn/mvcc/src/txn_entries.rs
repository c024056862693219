//! Tells the entries of transactions from the raw pairs of API V1, which share their column
//! families.
//!
//! The form of a key cannot decide alone, because a raw key may have any form. For example, one
//! byte and the 64-bit numbers 254 and 7 look like a version of an encoded key. So an entry is a
//! transaction's if its key has that form, and also:
//!
//! | column family | condition |
//! |---|---|
//! | `lock`, `write` | the value is a lock or a write record |
//! | `default` | a lock or a write record of the user key has the entry's start timestamp |
//!
//! A long value is always written and deleted in one batch with its lock or its write record, so no
//! snapshot shows it without one.

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use kv::Snapshot;
use txn_types::{Key, Lock, LockValue, TimeStamp, WriteRef, successor};

use crate::Result;

/// Returns the encoded user key, if `stored_key` has the form that transactions give their keys in
/// `cf`.
#[must_use]
pub fn user_key_in(cf: Cf, stored_key: &[u8]) -> Option<&[u8]> {
    let user_key = match cf {
        Cf::Lock => stored_key,
        Cf::Default | Cf::Write | Cf::Raft => Key::truncate_ts_for(stored_key).ok()?,
    };

    let encoded_len = codec::bytes::encoded_prefix_len(user_key).ok()?;
    (encoded_len == user_key.len()).then_some(user_key)
}

/// Returns whether the form of `stored_key` alone shows that it is a raw key of API V1. Readers of
/// locks and write records skip such an entry, whatever its value.
///
/// A raw put can write no other key to the column families `lock` and `write`. So any other entry
/// there that does not parse is corrupt.
#[must_use]
pub fn is_raw_key(cf: Cf, stored_key: &[u8]) -> bool {
    match cf {
        // A key that begins with an encoded key lies among the versions of that key, whatever its
        // length. A reader would take it for their end.
        Cf::Write => codec::bytes::encoded_prefix_len(stored_key).is_err(),
        Cf::Default | Cf::Lock | Cf::Raft => user_key_in(cf, stored_key).is_none(),
    }
}

/// The entries of a snapshot that belong to transactions. Keys may be asked for in any order, and
/// cost least in ascending order.
pub struct TxnEntries<'s, S: Snapshot> {
    snapshot: &'s S,
    /// The write column family, behind the records of `user_key`. It is opened at its first use.
    records: Option<S::Iter>,
    /// The user key whose records were read last.
    user_key: Vec<u8>,
    /// The start timestamps of those records, sorted.
    start_timestamps: Vec<TimeStamp>,
}

impl<'s, S: Snapshot> TxnEntries<'s, S> {
    /// Creates the set. It reads nothing for a key without the form of a transaction's.
    pub fn of(snapshot: &'s S) -> Self {
        TxnEntries {
            snapshot,
            records: None,
            user_key: Vec::new(),
            start_timestamps: Vec::new(),
        }
    }

    /// Returns whether an entry of `cf` is a transaction's. In the default column family, `value`
    /// is ignored.
    pub fn has_entry(&mut self, cf: Cf, stored_key: &[u8], value: &[u8]) -> Result<bool> {
        let Some(user_key) = user_key_in(cf, stored_key) else {
            return Ok(false);
        };

        match cf {
            Cf::Lock => Ok(LockValue::parse(value).is_ok()),
            Cf::Write => Ok(WriteRef::parse(value).is_ok()),
            Cf::Default => {
                let start_ts = Key::decode_ts_from(stored_key).expect("the key has a timestamp");

                Ok(self.has_record(user_key, start_ts)? || self.has_lock(user_key, start_ts)?)
            }
            Cf::Raft => Ok(false),
        }
    }

    /// Returns whether a transaction uses `stored_key` in `cf`.
    pub fn has_key(&mut self, cf: Cf, stored_key: &Key) -> Result<bool> {
        if user_key_in(cf, stored_key.as_encoded()).is_none() {
            return Ok(false);
        }

        let value = match cf {
            Cf::Default => None,
            Cf::Lock | Cf::Write | Cf::Raft => self.snapshot.get(cf, stored_key)?,
        };
        self.has_entry(cf, stored_key.as_encoded(), &value.unwrap_or_default())
    }

    fn has_record(&mut self, user_key: &[u8], start_ts: TimeStamp) -> Result<bool> {
        if self.user_key != user_key {
            self.read_records(user_key)?;
        }

        Ok(self.start_timestamps.binary_search(&start_ts).is_ok())
    }

    fn read_records(&mut self, user_key: &[u8]) -> Result<()> {
        let records = match &mut self.records {
            Some(records) => records,
            unopened => {
                let options = IterOptions {
                    fill_cache: false,
                    ..IterOptions::default()
                };
                unopened.insert(self.snapshot.iter(Cf::Write, options)?)
            }
        };

        // The records of the previous user key often end where these begin.
        if !(records.valid() && records.key().starts_with(user_key)) {
            records.seek(user_key)?;
        }

        self.user_key.clear();
        self.start_timestamps.clear();

        while records.valid() && records.key().starts_with(user_key) {
            // Anything else is a raw pair.
            if Key::is_user_key_eq(records.key(), user_key)
                && let Ok(record) = WriteRef::parse(records.value())
            {
                self.start_timestamps.push(record.start_ts);
            }
            records.next()?;
        }

        self.start_timestamps.sort_unstable();
        self.user_key.extend_from_slice(user_key);
        Ok(())
    }

    fn has_lock(&self, user_key: &[u8], start_ts: TimeStamp) -> Result<bool> {
        // A get would fail where a region begins between `user_key` and the raw key after it.
        let only_user_key = IterOptions::between(user_key.to_vec(), successor(user_key));
        let mut locks = self.snapshot.iter(Cf::Lock, only_user_key)?;

        // Shared locks do not parse as one lock, and have no values.
        let is_writer = |value: &[u8]| Lock::parse(value).is_ok_and(|lock| lock.ts == start_ts);
        Ok(locks.seek_to_first()? && is_writer(locks.value()))
    }
}
