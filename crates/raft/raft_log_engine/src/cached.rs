//! A Raft log with an in-memory cache of the most recently appended entries.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;

use crate::cache::EntryCache;
use crate::metrics::{FETCHES_HIT, FETCHES_MISS};
use crate::{Durability, LogBatch, LogChange, RaftLog, Result};

/// A Raft log that caches the most recent entries of another log. Clones share their state.
///
/// It always returns the same results as the underlying log: each batch is written there first, and
/// a batch that fails is not cached.
#[derive(Clone)]
pub struct CachedLog<L> {
    log: L,
    cache: Arc<EntryCache>,
}

impl<L: RaftLog> CachedLog<L> {
    /// Wraps `log` and caches up to `bytes_max` of the entries appended from now on.
    pub fn new(log: L, bytes_max: u64) -> Self {
        CachedLog {
            log,
            cache: Arc::new(EntryCache::new(bytes_max)),
        }
    }

    /// Returns the underlying log.
    pub fn log(&self) -> &L {
        &self.log
    }

    /// Sets the cache capacity in bytes, and evicts any excess at once.
    pub fn set_bytes_max(&self, bytes_max: u64) {
        self.cache.set_bytes_max(bytes_max);
    }

    /// Returns the memory used by cached entries, in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Evicts a region's entries before `index` from the cache, but not from the log. Use it for
    /// entries that will not be read again, for example after a follower has applied them.
    pub fn release(&self, region_id: u64, index: u64) {
        self.cache.release(region_id, index);
    }

    /// Returns the numbers of entry reads served from the cache and from the underlying log.
    #[must_use]
    pub fn hits_and_misses(&self) -> (u64, u64) {
        self.cache.hits_and_misses()
    }

    fn hit(&self) {
        self.cache.count_hit();
        FETCHES_HIT.inc();
    }

    fn miss(&self) {
        self.cache.count_miss();
        FETCHES_MISS.inc();
    }
}

impl<L: RaftLog> RaftLog for CachedLog<L> {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        self.log.raft_state(region_id)
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        self.log.indexes(region_id)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        let cached = self
            .cache
            .entries(region_id, index..index.saturating_add(1), 0);
        if let Some(entry) = cached.and_then(|mut entries| entries.pop()) {
            self.hit();
            return Ok(Some(entry));
        }
        self.log.entry(region_id, index).inspect(|_| self.miss())
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(cached) = self.cached_entries(region_id, indexes.clone(), max_bytes) {
            return Ok(cached);
        }
        let entries = self.log.entries(region_id, indexes, max_bytes);
        entries.inspect(|_| self.miss())
    }

    fn cached_entries(
        &self,
        region_id: u64,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> Option<Vec<Entry>> {
        if indexes.is_empty() {
            return Some(Vec::new());
        }
        let cached = self.cache.entries(region_id, indexes, max_bytes);
        cached.inspect(|_| self.hit())
    }

    fn regions(&self) -> Vec<u64> {
        self.log.regions()
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        // The bytes of entries are shared, not copied.
        let changes = batch.changes().iter();
        let changes = changes.filter(|(_, change)| !matches!(change, LogChange::State(_)));
        let changes: Vec<(u64, LogChange)> = changes.cloned().collect();
        self.log.write(batch, durability)?;
        for (region_id, change) in changes {
            self.cache.apply(region_id, change);
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.log.sync()
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        self.log.reclaim()
    }

    fn reclaim_all(&self) -> Result<()> {
        self.log.reclaim_all()
    }

    fn disk_usage(&self) -> u64 {
        self.log.disk_usage()
    }
}
