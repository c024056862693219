//! The table of memory locks: locks that reads must see before they are written to the engine.
//!
//! An async commit or 1PC transaction takes a commit timestamp above every read so far. From that
//! moment until its lock is readable from the engine, readers can find it only in this table.
//!
//! A key belongs to one shard, which has its own count and its own lock.
//!
//! 1. A writer increments the count, locks the shard, loads `max_ts`, publishes its lock, and
//!    unlocks the shard.
//! 2. A reader raises `max_ts`, loads the count, and if it is not zero locks the shard and checks
//!    it. The reader of a range does that with every shard.
//! 3. All four atomic operations are sequentially consistent. If the reader finds the count zero,
//!    the writer increments it later, loads `max_ts` later still, and commits above the read.
//!    Otherwise one of them locks the shard first: if the reader does, the writer commits above it;
//!    if the writer does, the reader sees its lock.
//!
//! Must never: call anything but the given closure while a shard is locked, or store values.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use txn_types::{Key, Lock, TimeStamp};

use crate::sync::{AtomicUsize, RwLock};

/// More shards would slow down the check of a range, which visits all of them.
const SHARDS: usize = 16;

/// A lock whose write is in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryLock {
    /// The lock as it will be written, without value and secondaries.
    pub lock: Lock,
    /// Whether the transaction commits with 1PC, so that the lock is never written.
    pub one_pc: bool,
}

impl MemoryLock {
    /// Copies the fields of `lock` that readers need.
    #[must_use]
    pub fn of(lock: &Lock, one_pc: bool) -> Self {
        let mut slim = Lock::new(lock.lock_type, lock.primary.clone(), lock.ts, lock.ttl);
        slim.for_update_ts = lock.for_update_ts;
        slim.txn_size = lock.txn_size;
        slim.min_commit_ts = lock.min_commit_ts;
        slim.use_async_commit = lock.use_async_commit;
        slim.txn_source = lock.txn_source;
        Self { lock: slim, one_pc }
    }
}

#[derive(Debug, Default)]
pub(crate) struct LockTable([Shard; SHARDS]);

/// The alignment gives it cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    /// Locks published or about to be: never fewer than in the map.
    count: AtomicUsize,
    locks: RwLock<BTreeMap<Arc<Key>, Box<MemoryLock>>>,
}

impl Shard {
    fn len(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }
}

/// An increment of the count, which is undone on drop.
struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }

    /// Makes the increment permanent for a published lock.
    fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl LockTable {
    fn shard_of(&self, key: &Key) -> &Shard {
        let mut hasher = DefaultHasher::new();
        hasher.write(key.as_encoded());

        &self.0[hasher.finish() as usize % SHARDS]
    }

    fn used_shards(&self) -> impl Iterator<Item = &Shard> {
        self.0.iter().filter(|shard| shard.len() > 0)
    }

    pub(crate) fn publish(
        &self,
        key: &Key,
        lock: impl FnOnce() -> Option<MemoryLock>,
    ) -> Option<Arc<Key>> {
        let shard = self.shard_of(key);
        let counted = Counted::new(&shard.count);

        let mut locks = shard.locks.write();
        let lock = lock()?;
        let key = Arc::new(key.clone());
        let replaced = locks.insert(Arc::clone(&key), Box::new(lock));
        assert!(
            replaced.is_none(),
            "two commands hold memory locks on one key, so the latches failed: {replaced:?}"
        );
        counted.keep();
        Some(key)
    }

    pub(crate) fn remove(&self, key: &Key) {
        let shard = self.shard_of(key);

        let removed = shard.locks.write().remove(key);
        assert!(removed.is_some(), "a published lock was removed twice");
        shard.count.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn raise_min_commit_ts(&self, key: &Key, ts: TimeStamp) {
        if let Some(found) = self.shard_of(key).locks.write().get_mut(key) {
            found.lock.min_commit_ts = found.lock.min_commit_ts.max(ts);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Shard::len).sum()
    }

    pub(crate) fn check_key<E>(
        &self,
        key: &Key,
        check: impl FnOnce(&MemoryLock) -> Result<(), E>,
    ) -> Result<(), E> {
        let shard = self.shard_of(key);
        if shard.len() == 0 {
            return Ok(());
        }

        match shard.locks.read().get(key) {
            Some(lock) => check(lock),
            None => Ok(()),
        }
    }

    pub(crate) fn check_range<E>(
        &self,
        start: Option<&Key>,
        end: Option<&Key>,
        mut check: impl FnMut(&Key, &MemoryLock) -> Result<(), E>,
    ) -> Result<(), E> {
        if start.zip(end).is_some_and(|(start, end)| start >= end) {
            return Ok(());
        }
        let lower = start.map_or(Bound::Unbounded, Bound::Included);
        let upper = end.map_or(Bound::Unbounded, Bound::Excluded);

        // Readers lock the shards in one order, and a writer locks only one.
        let shards = Vec::from_iter(self.used_shards().map(|shard| shard.locks.read()));

        let in_range = shards
            .iter()
            .flat_map(|locks| locks.range::<Key, _>((lower, upper)));
        let mut in_range = Vec::from_iter(in_range);
        in_range.sort_by_key(|(key, _)| *key);

        in_range
            .into_iter()
            .try_for_each(|(key, lock)| check(key, lock))
    }

    pub(crate) fn min_start_ts(&self) -> Option<TimeStamp> {
        let min_of = |shard: &Shard| shard.locks.read().values().map(|found| found.lock.ts).min();

        self.used_shards().filter_map(min_of).min()
    }
}

/// Bytes that one lock takes besides those of its two keys: its entry in a tree whose nodes are
/// half full, its key, and the handle of the command.
#[cfg(test)]
const fn bytes_per_lock() -> usize {
    const ENTRY: usize = size_of::<Arc<Key>>() + size_of::<Box<MemoryLock>>();
    const COUNTS: usize = 2 * size_of::<usize>();
    3 * ENTRY + size_of::<MemoryLock>() + COUNTS + size_of::<Key>() + size_of::<crate::LockGuard>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_takes_at_most_400_bytes() {
        // Two short keys, each rounded up by the allocator.
        let keys = 2 * 32;
        assert!(
            bytes_per_lock() + keys <= 400,
            "{} + {keys}",
            bytes_per_lock()
        );
    }
}
