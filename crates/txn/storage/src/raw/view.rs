//! The view of a raw read: one snapshot, with expiry evaluated at one point in time.
//!
//! In API V2 the versions of a key are adjacent, newest first, and only the newest counts. To skip
//! the others, a scan steps a few times and then seeks: most keys have few versions, but a hot key
//! must not cost its whole history. A reverse scan, which reaches the newest version last, steps
//! back while the key is the same, and seeks to the newest version if that takes too many steps.
//! Must never: return a deleted or expired value, a version that is not the newest, or an entry of
//! a transaction.

use std::marker::PhantomData;

use api_version::{KvFormat, RawValue};
use engine_traits::{Cf, EngineIterator, IterOptions, ReadOptions};
use kv::Snapshot;
use mvcc::{Direction, TxnEntries};
use txn_types::Key;

use super::{RawKvPair, format};
use crate::Result;
use crate::log_restore::LogRestore;
use crate::range_deletion::Layout;
use crate::reads::{SCAN_YIELD_KEYS, yield_now};

/// Number of versions of one key that a scan steps over before it seeks.
const STEPS_MAX: usize = 8;

/// A suffix that sorts after every version of a key: a version is 8 bytes.
const BEYOND_VERSIONS: [u8; 9] = [0xff; 9];

/// One column family of a snapshot, with expiry evaluated at `now_secs`.
pub(super) struct RawView<'s, S, F> {
    pub(super) snapshot: &'s S,
    pub(super) cf: Cf,
    /// The second of the Unix epoch; see [`format::now_secs`].
    pub(super) now_secs: u64,
    pub(super) fill_cache: bool,
    /// Matters only to scans.
    log_restore: LogRestore,
    format: PhantomData<F>,
}

impl<'s, S: Snapshot, F: KvFormat> RawView<'s, S, F> {
    pub(super) fn new(snapshot: &'s S, cf: Cf, now_secs: u64, fill_cache: bool) -> Self {
        RawView {
            snapshot,
            cf,
            now_secs,
            fill_cache,
            log_restore: LogRestore::NotRunning,
            format: PhantomData,
        }
    }

    /// Makes scans fail at an entry that may belong to a log restore.
    pub(super) fn with_log_restore(self, log_restore: LogRestore) -> Self {
        RawView {
            log_restore,
            ..self
        }
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.get_with(key, |value| value.user_value.to_vec())
    }

    /// Looks a key up and gives its value to `f`.
    pub(super) fn get_with<T>(
        &self,
        key: &[u8],
        f: impl FnOnce(RawValue<&[u8]>) -> T,
    ) -> Result<Option<T>> {
        let key = format::encode_key::<F>(key);
        if F::HAS_VERSIONS {
            return self.newest_of(&key, f);
        }
        if Layout::of(F::TAG) == Layout::Mixed
            && TxnEntries::of(self.snapshot).has_key(self.cf, &key)?
        {
            return Ok(None);
        }

        let options = ReadOptions {
            fill_cache: self.fill_cache,
            ..ReadOptions::default()
        };
        let look = |stored: &[u8]| Ok(visible::<F>(stored, self.now_secs)?.map(f));
        let found: Option<Result<Option<T>>> =
            self.snapshot.get_with(self.cf, &key, &options, look)?;
        Ok(found.transpose()?.flatten())
    }

    fn newest_of<T>(&self, key: &Key, f: impl FnOnce(RawValue<&[u8]>) -> T) -> Result<Option<T>> {
        let mut beyond = key.as_encoded().to_vec();
        beyond.extend_from_slice(&BEYOND_VERSIONS);
        let options = IterOptions {
            lower: Some(key.as_encoded().to_vec()),
            upper: Some(beyond),
            fill_cache: self.fill_cache,
            ..IterOptions::default()
        };
        let mut iter = self.snapshot.iter(self.cf, options)?;
        if !iter.seek_to_first().map_err(kv::Error::from)? {
            return Ok(None);
        }
        Ok(visible::<F>(iter.value(), self.now_secs)?.map(f))
    }

    /// Starts a scan of the raw keys in `[lower, upper)`. An absent bound is unbounded; an inverted
    /// range is empty.
    pub(super) fn scan(
        &self,
        lower: Option<&[u8]>,
        upper: Option<&[u8]>,
        direction: Direction,
        key_only: bool,
    ) -> Result<RawScanner<'s, S, F>> {
        let upper = match (lower, upper) {
            // Engines want bounds in order.
            (Some(lower), Some(upper)) => Some(lower.max(upper)),
            _ => upper,
        };
        let bound = |key: &[u8]| format::encode_key::<F>(key).into_encoded();
        let options = IterOptions {
            lower: lower.map(bound),
            upper: upper.map(bound),
            fill_cache: self.fill_cache,
            // The stored value says whether the key has expired, and whether it is a lock or a
            // write record.
            key_only: key_only && !F::IS_TTL_ENABLED && self.cf == Cf::Default,
            ..IterOptions::default()
        };
        let mut iter = self.snapshot.iter(self.cf, options)?;
        let valid = match direction {
            Direction::Forward => iter.seek_to_first(),
            Direction::Backward => iter.seek_to_last(),
        };
        Ok(RawScanner {
            iter,
            cf: self.cf,
            txn_entries: TxnEntries::of(self.snapshot),
            log_restore: self.log_restore,
            direction,
            key_only,
            now_secs: self.now_secs,
            valid: valid.map_err(kv::Error::from)?,
            user: Vec::new(),
            newest: Vec::new(),
            passed: 0,
            format: PhantomData,
        })
    }
}

/// The raw value of a stored one, unless it counts as absent.
fn visible<F: KvFormat>(stored: &[u8], now_secs: u64) -> Result<Option<RawValue<&[u8]>>> {
    let value = F::decode_raw_value(stored)?;
    Ok(Some(value).filter(|value| value.is_visible(now_secs)))
}

/// An iterator over the raw keys of a range.
pub(super) struct RawScanner<'s, S: Snapshot, F> {
    iter: S::Iter,
    cf: Cf,
    /// The entries to pass over; only in API V1.
    txn_entries: TxnEntries<'s, S>,
    log_restore: LogRestore,
    direction: Direction,
    key_only: bool,
    now_secs: u64,
    /// Whether `iter` is on an entry of an unvisited key: its newest version in a forward scan, its
    /// oldest in a backward scan.
    valid: bool,
    /// The current stored key without its version; only in API V2.
    user: Vec<u8>,
    /// The stored value of its newest version seen so far; only backward.
    newest: Vec<u8>,
    /// Keys passed since the beginning.
    passed: usize,
    format: PhantomData<F>,
}

impl<S: Snapshot, F: KvFormat> RawScanner<'_, S, F> {
    /// The next pair; its value is empty when only keys are wanted.
    pub(super) async fn next(&mut self) -> Result<Option<RawKvPair>> {
        while self.valid {
            self.passed += 1;
            if self.passed.is_multiple_of(SCAN_YIELD_KEYS) {
                yield_now().await;
            }
            let found = match (F::HAS_VERSIONS, self.direction) {
                (false, _) => self.next_entry()?,
                (true, Direction::Forward) => self.next_key()?,
                (true, Direction::Backward) => self.previous_key()?,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Without versions an entry is a key.
    fn next_entry(&mut self) -> Result<Option<RawKvPair>> {
        let key = self.iter.key();
        let value = self.iter.value();

        let is_mixed = Layout::of(F::TAG) == Layout::Mixed;
        let is_transactional = is_mixed && self.txn_entries.has_entry(self.cf, key, value)?;
        if is_mixed && !is_transactional {
            self.log_restore.check_is_raw(self.cf, key)?;
        }

        let found = if is_transactional {
            None
        } else {
            self.pair(key, value)?
        };

        match self.direction {
            Direction::Forward => self.step_forward()?,
            Direction::Backward => self.step_back()?,
        }
        Ok(found)
    }

    fn next_key(&mut self) -> Result<Option<RawKvPair>> {
        let found = self.pair(self.iter.key(), self.iter.value())?;
        self.remember_user()?;
        for _ in 0..STEPS_MAX {
            self.step_forward()?;
            if !self.is_same_user() {
                return Ok(found);
            }
        }
        self.user.extend_from_slice(&BEYOND_VERSIONS);
        self.valid = self.iter.seek(&self.user).map_err(kv::Error::from)?;
        Ok(found)
    }

    fn previous_key(&mut self) -> Result<Option<RawKvPair>> {
        self.remember_user()?;
        let key = self.iter.key().to_vec();
        for _ in 0..STEPS_MAX {
            self.remember_value();
            self.step_back()?;
            if !self.is_same_user() {
                return self.pair(&key, &self.newest);
            }
        }
        // The newest version is further back. It is the first entry at or after the key without
        // version; the entry before that is the oldest version of the previous key.
        self.iter.seek(&self.user).map_err(kv::Error::from)?;
        self.remember_value();
        self.valid = self
            .iter
            .seek_for_prev(&self.user)
            .map_err(kv::Error::from)?;
        self.pair(&key, &self.newest)
    }

    fn step_forward(&mut self) -> Result<()> {
        self.valid = self.iter.next().map_err(kv::Error::from)?;
        Ok(())
    }

    fn step_back(&mut self) -> Result<()> {
        self.valid = self.iter.prev().map_err(kv::Error::from)?;
        Ok(())
    }

    fn remember_user(&mut self) -> Result<()> {
        let user = Key::truncate_ts_for(self.iter.key()).map_err(api_version::Error::from)?;
        self.user.clear();
        self.user.extend_from_slice(user);
        Ok(())
    }

    fn remember_value(&mut self) {
        self.newest.clear();
        self.newest.extend_from_slice(self.iter.value());
    }

    /// Whether the entry here is a version of the remembered key. No stored key begins with another
    /// one.
    fn is_same_user(&self) -> bool {
        self.valid && self.iter.key().starts_with(&self.user)
    }

    /// A stored pair as the client knows it, unless it counts as absent.
    fn pair(&self, key: &[u8], stored: &[u8]) -> Result<Option<RawKvPair>> {
        let Some(value) = visible::<F>(stored, self.now_secs)? else {
            return Ok(None);
        };
        let (key, _) = F::decode_raw_key(key)?;
        let value = if self.key_only {
            Vec::new()
        } else {
            value.user_value.to_vec()
        };
        Ok(Some((key, value)))
    }
}
