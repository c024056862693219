//! An engine iterator with statistics, and a cursor over the versions of a key.

use engine_traits::{Cf, EngineIterator, IterOptions};
use kv::Snapshot;
use txn_types::{Key, TS_LEN, TimeStamp, WriteRef};

use crate::{CfStatistics, Error, Result, SEEK_BOUND, is_raw_key};

/// An engine iterator that counts its operations.
pub(crate) struct Cursor<I> {
    iter: I,
    statistics: CfStatistics,
}

impl<I: EngineIterator> Cursor<I> {
    pub(crate) fn new(iter: I) -> Self {
        Self {
            iter,
            statistics: CfStatistics::default(),
        }
    }

    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.statistics.seek += 1;
        Ok(self.iter.seek(key)?)
    }

    pub(crate) fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.statistics.seek_for_prev += 1;
        Ok(self.iter.seek_for_prev(key)?)
    }

    pub(crate) fn seek_to_first(&mut self) -> Result<bool> {
        self.statistics.seek += 1;
        Ok(self.iter.seek_to_first()?)
    }

    pub(crate) fn seek_to_last(&mut self) -> Result<bool> {
        self.statistics.seek_for_prev += 1;
        Ok(self.iter.seek_to_last()?)
    }

    pub(crate) fn next(&mut self) -> Result<bool> {
        self.statistics.next += 1;
        Ok(self.iter.next()?)
    }

    pub(crate) fn prev(&mut self) -> Result<bool> {
        self.statistics.prev += 1;
        Ok(self.iter.prev()?)
    }

    pub(crate) fn valid(&self) -> bool {
        self.iter.valid()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.iter.key()
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.iter.value()
    }

    /// Returns whether the current entry of `cf` is a raw pair of API V1.
    pub(crate) fn is_on_raw_key(&self, cf: Cf) -> bool {
        self.valid() && is_raw_key(cf, self.key())
    }

    /// Moves forward while the current entry of `cf` is a raw pair. Returns whether it is on an
    /// entry then.
    pub(crate) fn skip_raw_keys(&mut self, cf: Cf) -> Result<bool> {
        while self.is_on_raw_key(cf) {
            self.next()?;
        }
        Ok(self.valid())
    }

    /// Moves forward to the first entry at or after `target`: step by step while that may be
    /// near, then by a seek. Entries behind the current position are not looked for.
    pub(crate) fn near_seek(&mut self, target: &[u8]) -> Result<bool> {
        self.near_seek_within(SEEK_BOUND, target)
    }

    /// Like [`near_seek`](Self::near_seek), with at most `steps` steps.
    pub(crate) fn near_seek_within(&mut self, steps: u64, target: &[u8]) -> Result<bool> {
        for _ in 0..steps {
            if !self.valid() {
                return Ok(false);
            }
            if self.key() >= target {
                return Ok(true);
            }
            self.next()?;
        }
        if self.valid() && self.key() < target {
            return self.seek(target);
        }
        Ok(self.valid())
    }

    /// Moves back to the last entry at or before `target`, as [`near_seek`](Self::near_seek) does
    /// forward.
    pub(crate) fn near_seek_for_prev(&mut self, target: &[u8]) -> Result<bool> {
        for _ in 0..SEEK_BOUND {
            if !self.valid() {
                return Ok(false);
            }
            if self.key() <= target {
                return Ok(true);
            }
            self.prev()?;
        }
        if self.valid() && self.key() > target {
            return self.seek_for_prev(target);
        }
        Ok(self.valid())
    }

    /// Returns the seeks since the statistics were taken.
    pub(crate) fn seek_count(&self) -> u64 {
        self.statistics.seek
    }

    /// One more entry contributed to a result.
    pub(crate) fn count_processed(&mut self) {
        self.statistics.processed_keys += 1;
    }

    /// One point read went around the iterator.
    pub(crate) fn count_get(&mut self) {
        self.statistics.get += 1;
    }

    pub(crate) fn take_statistics(&mut self) -> CfStatistics {
        std::mem::take(&mut self.statistics)
    }
}

/// Entries of the write column family.
impl<I: EngineIterator> Cursor<I> {
    /// User key and commit timestamp of the current entry.
    #[inline]
    pub(crate) fn version(&self) -> Result<(&[u8], TimeStamp)> {
        Key::split_on_ts_for(self.key())
            .map_err(|error| Error::corruption(Cf::Write, self.key(), error))
    }

    /// The record of the current entry.
    #[inline(always)]
    pub(crate) fn write(&self) -> Result<WriteRef<'_>> {
        WriteRef::parse(self.value())
            .map_err(|error| Error::corruption(Cf::Write, self.key(), error))
    }

    /// Commit timestamp of the current entry when it is a version of `user_key`.
    #[inline]
    pub(crate) fn commit_ts_of(&self, user_key: &[u8]) -> Result<Option<TimeStamp>> {
        if !self.valid() || !Key::is_user_key_eq(self.key(), user_key) {
            return Ok(None);
        }

        Ok(Some(self.version()?.1))
    }
}

/// Turns an encoded user key into a position above all its versions and below every later user
/// key. Encoded user keys are no prefixes of each other, so nothing else lies between.
pub(crate) fn append_after_versions(user_key: &mut Vec<u8>) {
    user_key.extend_from_slice(&[u8::MAX; TS_LEN + 1]);
}

/// A cursor over the write records of one user key at a time.
///
/// Its iterator is bounded to the versions of the key that it sought: it never scans the tombstones
/// of neighbouring keys, and the engine's bloom filters skip the SSTs and memtables that lack the
/// key.
pub(crate) struct VersionCursor<S: Snapshot> {
    cursor: Option<Cursor<S::Iter>>,
    fill_cache: bool,
    seek_key: Vec<u8>,
}

impl<S: Snapshot> VersionCursor<S> {
    pub(crate) fn new(fill_cache: bool) -> Self {
        Self {
            cursor: None,
            fill_cache,
            seek_key: Vec::new(),
        }
    }

    /// Moves to the newest record of `key` at or below `ts`. The cursor is handed out when there
    /// is one.
    pub(crate) fn seek(
        &mut self,
        snapshot: &S,
        key: &Key,
        ts: TimeStamp,
    ) -> Result<Option<&mut Cursor<S::Iter>>> {
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            none => {
                let options = IterOptions {
                    fill_cache: self.fill_cache,
                    within_prefix: true,
                    ..IterOptions::default()
                };
                none.insert(Cursor::new(snapshot.iter(Cf::Write, options)?))
            }
        };
        self.seek_key.clear();
        self.seek_key.extend_from_slice(key.as_encoded());
        codec::number::encode_u64_desc(&mut self.seek_key, ts.into_inner());
        // Reading an older version is the usual reason to seek the same key again.
        let found = match cursor.commit_ts_of(key.as_encoded())? {
            Some(current) if current >= ts => cursor.near_seek(&self.seek_key)?,
            _ => cursor.seek(&self.seek_key)?,
        };
        Ok((found && Key::is_user_key_eq(cursor.key(), key.as_encoded())).then_some(cursor))
    }

    pub(crate) fn take_statistics(&mut self) -> CfStatistics {
        self.cursor
            .as_mut()
            .map(Cursor::take_statistics)
            .unwrap_or_default()
    }
}
