//! Size limits of a request, and the checks against them. The key size limit applies only to
//! writes: a read looks up a longer key like any other.
//! Must never: allocate in proportion to a size that a client merely claims.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvproto_core::kvrpcpb::LockInfo;
use mvcc::KvPair;
use online_config::ReadableSize;
use runtime::quota::Reservation;
use txn_types::{Key, TimeStamp};

use crate::memory::MemoryQuota;
use crate::{Config, Error, Result};

/// The current size limits. They may change between two checks of one request; each check is
/// independent.
#[derive(Debug)]
pub struct Limits {
    max_key_size: AtomicUsize,
    max_write_size: AtomicUsize,
    max_read_size: AtomicUsize,
}

impl Limits {
    /// Creates the limits from `config`.
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            max_key_size: bytes(config.max_key_size).into(),
            max_write_size: bytes(config.max_write_size).into(),
            max_read_size: config.max_read_bytes().into(),
        }
    }

    /// Applies the limits of `config`.
    pub(crate) fn reconfigure(&self, config: &Config) {
        let set = |limit: &AtomicUsize, size| limit.store(size, Ordering::Relaxed);
        set(&self.max_key_size, bytes(config.max_key_size));
        set(&self.max_write_size, bytes(config.max_write_size));
        set(&self.max_read_size, config.max_read_bytes());
    }

    /// Returns the maximum bytes that one request may write.
    pub(crate) fn max_write_size(&self) -> usize {
        self.max_write_size.load(Ordering::Relaxed)
    }

    /// Returns the maximum bytes of one result.
    pub(crate) fn max_read_size(&self) -> usize {
        self.max_read_size.load(Ordering::Relaxed)
    }

    /// Checks the size of a transactional key that is to be written. The empty key is valid.
    pub(crate) fn check_key(&self, key: &Key) -> Result<()> {
        self.check_size(key.as_encoded().len())
    }

    /// Checks the size of a bound of a transactional range deletion.
    pub(crate) fn check_bound(&self, key: &Key) -> Result<()> {
        self.check_size(key.as_encoded().len())
    }

    /// Checks the size of a raw key that is to be written.
    pub(crate) fn check_raw_key(&self, key: &[u8]) -> Result<()> {
        self.check_size(key.len())
    }

    /// Checks the size of a bound of a raw range deletion.
    pub(crate) fn check_raw_bound(&self, key: &[u8]) -> Result<()> {
        self.check_size(key.len())
    }

    /// Checks the size of a value that is to be written.
    pub(crate) fn check_value(&self, value: &[u8]) -> Result<()> {
        let (size, limit) = (value.len(), self.max_write_size());
        if size > limit {
            return Err(Error::ValueTooLarge { size, limit });
        }
        Ok(())
    }

    /// Checks the total size of `keys` locks, each of which stores a copy of `primary`.
    pub(crate) fn check_locks(&self, primary: &[u8], keys: usize) -> Result<()> {
        let (size, limit) = (primary.len().saturating_mul(keys), self.max_write_size());
        if size > limit {
            return Err(Error::WriteTooLarge { size, limit });
        }
        Ok(())
    }

    fn check_size(&self, size: usize) -> Result<()> {
        // Longest key: encoded for transactions, plain for raw access.
        let limit = self.max_key_size.load(Ordering::Relaxed);
        if size > limit {
            return Err(Error::KeyTooLarge { size, limit });
        }
        Ok(())
    }
}

fn bytes(size: ReadableSize) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

/// Checks that `ts` is a valid start or commit timestamp.
pub(crate) fn check_ts(field: &'static str, ts: TimeStamp) -> Result<()> {
    if ts.is_zero() || ts.is_max() {
        return Err(Error::InvalidTimestamp { field, ts });
    }
    Ok(())
}

/// Checks a half-open range. The start may equal the end (an empty range); an absent end is
/// unbounded.
pub(crate) fn check_range(start: &[u8], end: Option<&[u8]>) -> Result<()> {
    match end {
        Some(end) if start > end => Err(invalid_range(start, end, "the start lies after the end")),
        _ => Ok(()),
    }
}

/// Like [`check_range`], for encoded keys. The error shows the user keys.
pub(crate) fn check_key_range(start: &Key, end: Option<&Key>) -> Result<()> {
    match end {
        Some(end) if start > end => {
            let raw = |key: &Key| key.to_raw().unwrap_or_default();
            check_range(&raw(start), Some(&raw(end)))
        }
        _ => Ok(()),
    }
}

/// The error for a range, with keys in hexadecimal.
pub(crate) fn invalid_range(start: &[u8], end: &[u8], reason: &'static str) -> Error {
    Error::InvalidRange {
        start: to_hex(start),
        end: to_hex(end),
        reason,
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Memory overhead of a result pair until it is serialized.
const PAIR_OVERHEAD: usize = 128;

/// Memory overhead of a key in a request.
const KEY_OVERHEAD: usize = 48;

/// Returns the memory used by request keys with the given lengths.
pub(crate) fn request_bytes(keys: impl IntoIterator<Item = usize>) -> usize {
    keys.into_iter()
        .fold(0, |sum: usize, len| sum.saturating_add(len + KEY_OVERHEAD))
}

/// Returns the size of a lock in a response. An async commit primary lists all its secondaries.
pub(crate) fn lock_bytes(lock: &LockInfo) -> usize {
    let own = lock.get_key().len() + lock.get_primary_lock().len();
    let others = lock.get_secondaries().iter().map(Vec::len);
    let shared = lock.get_shared_lock_infos().iter();
    shared.fold(own + request_bytes(others), |sum, lock| {
        sum + lock_bytes(lock) + PAIR_OVERHEAD
    })
}

/// Returns the size of a pair in a response, or of the error in its place.
pub(crate) fn pair_bytes(pair: &Result<KvPair>) -> usize {
    match pair {
        Ok((key, entry)) => key.len() + entry.value.len(),
        Err(error) => error_bytes(error),
    }
}

/// Returns the bytes that the error of one key takes in a result.
pub(crate) fn error_bytes(error: &Error) -> usize {
    match error {
        Error::Mvcc(mvcc::Error::KeyIsLocked(lock)) => lock_bytes(lock),
        Error::Mvcc(mvcc::Error::WriteConflict { key, primary, .. }) => key.len() + primary.len(),
        _ => 0,
    }
}

/// Counts the bytes that a read has collected, and charges them to the memory quota.
#[derive(Debug)]
pub(crate) struct ReadBudget {
    limit: usize,
    used: usize,
    /// The bytes that are charged to the quota, which may be ahead of `used`.
    charged: usize,
    quota: MemoryQuota,
    memory: Option<Reservation>,
}

impl ReadBudget {
    pub(crate) fn new(limits: &Limits, quota: &MemoryQuota) -> Self {
        Self {
            limit: limits.max_read_size.load(Ordering::Relaxed),
            used: 0,
            charged: 0,
            quota: quota.clone(),
            memory: None,
        }
    }

    /// Lowers the size limit, if the client has asked for that.
    pub(crate) fn at_most(mut self, limit: Option<usize>) -> Self {
        self.limit = self.limit.min(limit.unwrap_or(usize::MAX));
        self
    }

    /// Adds a pair of `bytes` bytes. Fails if the result exceeds the size limit or the quota.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<()> {
        let bytes = bytes.saturating_add(PAIR_OVERHEAD);
        self.used = self.used.saturating_add(bytes);
        if self.used > self.limit {
            return Err(Error::ReadTooLarge { limit: self.limit });
        }
        if self.used <= self.charged {
            return Ok(());
        }
        // All threads share the quota's counter, so a long result charges ahead if it can.
        let needed = self.used - self.charged;
        let ahead = (self.charged / 8).min(self.limit - self.used);
        self.charge(needed + ahead).or_else(|_| self.charge(needed))
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        match &mut self.memory {
            Some(memory) => memory.grow(bytes)?,
            None => self.memory = Some(self.quota.take(bytes)?),
        }
        self.charged += bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            max_key_size: 18.into(),
            max_write_size: 4.into(),
            max_read_size: 10.into(),
        }
    }

    #[test]
    fn keys_are_bounded_by_their_encoded_length() {
        // 15 bytes encode to two groups of nine, 16 to three.
        limits().check_key(&Key::from_raw(&[b'k'; 15])).unwrap();
        let err = limits().check_key(&Key::from_raw(&[b'k'; 16])).unwrap_err();
        assert_eq!(
            err.to_string(),
            "max key size exceeded, size: 27, limit: 18"
        );
        limits().check_raw_key(&[b'k'; 18]).unwrap();
        assert!(matches!(
            limits().check_raw_key(&[b'k'; 19]),
            Err(Error::KeyTooLarge { .. })
        ));
    }

    #[test]
    fn the_empty_key_is_a_key() {
        limits().check_key(&Key::from_raw(b"")).unwrap();
        limits().check_bound(&Key::from_raw(b"")).unwrap();
        limits().check_raw_key(b"").unwrap();
        limits().check_raw_bound(b"").unwrap();
    }

    #[test]
    fn values_ranges_and_timestamps_are_bounded() {
        limits().check_value(b"1234").unwrap();
        assert!(matches!(
            limits().check_value(b"12345"),
            Err(Error::ValueTooLarge { size: 5, .. })
        ));
        check_range(b"a", Some(b"a")).unwrap();
        check_range(b"a", None).unwrap();
        assert_eq!(
            check_range(b"b", Some(b"a")).unwrap_err().to_string(),
            "invalid range, start: 62, end: 61: the start lies after the end"
        );
        assert!(check_ts("start_version", TimeStamp::zero()).is_err());
        assert!(check_ts("start_version", TimeStamp::max()).is_err());
        check_ts("start_version", TimeStamp::new(1)).unwrap();
    }

    #[test]
    fn results_are_bounded_by_the_read_limit_and_the_memory_quota() {
        let limits = Limits {
            max_read_size: 1000.into(),
            ..limits()
        };
        let quota = MemoryQuota::new(1200);
        let mut budget = ReadBudget::new(&limits, &quota);
        // Two pairs of 500 bytes as they stand in memory.
        let pair = 500 - PAIR_OVERHEAD;
        budget.take(pair).unwrap();
        budget.take(pair).unwrap();
        assert_eq!(quota.used(), 1000);
        assert!(matches!(
            budget.take(0),
            Err(Error::ReadTooLarge { limit: 1000 })
        ));
        let mut other = ReadBudget::new(&limits, &quota);
        assert!(matches!(
            other.take(pair),
            Err(Error::MemoryQuotaExceeded { capacity: 1200 })
        ));
        drop(budget);
        other.take(pair).unwrap();
        drop(other);
        assert_eq!(quota.used(), 0);
    }
}
