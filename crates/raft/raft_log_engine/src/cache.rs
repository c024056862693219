//! The entry cache: the most recently appended entries of all regions, bounded in bytes.
//!
//! A region's cached entries are always a contiguous suffix of its log. Those are the entries in
//! demand: the leader sends them to healthy followers, and every peer applies them. When the cache
//! is full, the oldest appends are evicted regardless of their region, so an idle region does not
//! keep its entries.
//!
//! Regions are sharded, with one lock per shard. To find the globally oldest entries, each shard
//! publishes the age of its oldest entry and orders its regions by their first entry. Only a change
//! of that first entry has an extra cost.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use kvproto_core::eraftpb::Entry;
use parking_lot::Mutex;

use crate::LogChange;
use crate::batch::payload;
use crate::metrics::CACHED_BYTES;

const PARTS: usize = 16;
/// The age that an empty shard publishes.
const NOTHING: u64 = u64::MAX;

struct Kept {
    /// The global sequence number of the append that added the entry. Each append has its own.
    age: u64,
    entry: Entry,
}

impl Kept {
    /// Returns the memory used by the entry.
    fn bytes(&self) -> u64 {
        (payload(&self.entry) + size_of::<Kept>()) as u64
    }
}

/// The cached suffix of a region's log.
#[derive(Default)]
struct Tail {
    /// Contiguous entries.
    entries: VecDeque<Kept>,
    /// The memory used by all entries.
    bytes: u64,
}

impl Tail {
    /// Returns the age of the first entry.
    fn age(&self) -> Option<u64> {
        self.entries.front().map(|kept| kept.age)
    }

    fn drop_first(&mut self) {
        if let Some(first) = self.entries.pop_front() {
            self.bytes -= first.bytes();
        }
    }

    /// Adds entries that follow, overwrite or are disjoint from the cached ones.
    fn append(&mut self, age: u64, entries: Vec<Entry>) {
        let from = entries.first().map_or(0, |entry| entry.index);
        let last = self.entries.back().map(|kept| kept.entry.index);
        if last.is_some_and(|last| last + 1 < from) {
            *self = Tail::default();
        }
        let overwritten = self.entries.partition_point(|kept| kept.entry.index < from);
        for kept in self.entries.drain(overwritten..) {
            self.bytes -= kept.bytes();
        }
        if self.entries.is_empty() {
            // Many regions get only their leader's first entry.
            self.entries.reserve_exact(entries.len());
        }
        for entry in entries {
            let kept = Kept { age, entry };
            self.bytes += kept.bytes();
            self.entries.push_back(kept);
        }
    }

    /// Releases the capacity of removed entries.
    fn shrink(&mut self) {
        let used = self.entries.len().max(16);
        if self.entries.capacity() / 4 > used {
            self.entries.shrink_to(used * 2);
        }
    }
}

#[derive(Default)]
struct Regions {
    /// No tail is empty.
    tails: HashMap<u64, Tail>,
    /// Regions by the age of their first entry.
    by_age: BTreeMap<u64, u64>,
}

struct Part {
    regions: Mutex<Regions>,
    /// The first key of `by_age`; written under the lock, read without it.
    oldest: AtomicU64,
}

pub(crate) struct EntryCache {
    parts: [Part; PARTS],
    next_age: AtomicU64,
    bytes: AtomicU64,
    bytes_max: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl EntryCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let part = |_| Part {
            regions: Mutex::default(),
            oldest: AtomicU64::new(NOTHING),
        };
        EntryCache {
            parts: std::array::from_fn(part),
            next_age: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            bytes_max: AtomicU64::new(bytes_max),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    pub(crate) fn set_bytes_max(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        self.evict();
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (count(&self.hits), count(&self.misses))
    }

    /// Applies a change that the log has accepted.
    pub(crate) fn apply(&self, region_id: u64, change: LogChange) {
        match change {
            LogChange::Append(entries) => self.append(region_id, entries),
            LogChange::State(_) => {}
            LogChange::Compact(first) => self.release(region_id, first),
            LogChange::Remove => self.change(region_id, |tail| *tail = Tail::default()),
        }
    }

    /// Drops a region's entries before an index.
    pub(crate) fn release(&self, region_id: u64, first: u64) {
        let old = |kept: &Kept| kept.entry.index < first;
        self.change(region_id, |tail| {
            while tail.entries.front().is_some_and(old) {
                tail.drop_first();
            }
        });
    }

    /// Returns entries from the start of the non-empty range `indexes`: as many as fit into
    /// `max_bytes`, but at least one. Returns `None` unless the entire range is cached.
    pub(crate) fn entries(
        &self,
        region_id: u64,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> Option<Vec<Entry>> {
        let regions = self.part(region_id).regions.lock();
        let tail = &regions.tails.get(&region_id)?.entries;
        let first = tail.front()?.entry.index;
        let from = usize::try_from(indexes.start.checked_sub(first)?).ok()?;
        let to = usize::try_from(indexes.end.checked_sub(first)?).ok()?;
        if to > tail.len() {
            return None;
        }
        let mut bytes = 0;
        let mut found = Vec::new();
        for kept in tail.range(from..to) {
            bytes += payload(&kept.entry) as u64;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(kept.entry.clone());
        }
        Some(found)
    }

    fn append(&self, region_id: u64, entries: Vec<Entry>) {
        let age = self.next_age.fetch_add(1, Ordering::Relaxed);
        self.change(region_id, |tail| tail.append(age, entries));
        self.evict();
    }

    /// Evicts the oldest appends until the rest fits.
    fn evict(&self) {
        loop {
            let bytes_max = self.bytes_max.load(Ordering::Relaxed);
            let excess = self.bytes().saturating_sub(bytes_max);
            let age = |part: &&Part| part.oldest.load(Ordering::Relaxed);
            let Some(part) = self.parts.iter().min_by_key(age) else {
                return;
            };
            if excess == 0 || age(&part) == NOTHING {
                return;
            }
            let oldest = part
                .regions
                .lock()
                .by_age
                .first_key_value()
                .map(|(age, id)| (*age, *id));
            let Some((age, region_id)) = oldest else {
                continue;
            };
            self.change(region_id, |tail| {
                let enough = tail.bytes.saturating_sub(excess);
                while tail.age() == Some(age) && tail.bytes > enough {
                    tail.drop_first();
                }
            });
        }
    }

    /// Changes a region's cached entries, and updates the age index and the byte count.
    fn change(&self, region_id: u64, change: impl FnOnce(&mut Tail)) {
        let part = self.part(region_id);
        let mut regions = part.regions.lock();
        let Regions { tails, by_age } = &mut *regions;
        let tail = tails.entry(region_id).or_default();
        let (age_before, bytes_before) = (tail.age(), tail.bytes);
        change(tail);
        tail.shrink();
        let (age_after, bytes_after) = (tail.age(), tail.bytes);
        if age_after.is_none() {
            tails.remove(&region_id);
        }
        if age_before != age_after {
            if let Some(age) = age_before {
                by_age.remove(&age);
            }
            if let Some(age) = age_after {
                by_age.insert(age, region_id);
            }
            let oldest = by_age.first_key_value().map_or(NOTHING, |(age, _)| *age);
            part.oldest.store(oldest, Ordering::Relaxed);
        }
        // A single update, so that other threads never see a region counted twice or not at all.
        if bytes_after >= bytes_before {
            let more = bytes_after - bytes_before;
            self.bytes.fetch_add(more, Ordering::Relaxed);
        } else {
            let less = bytes_before - bytes_after;
            self.bytes.fetch_sub(less, Ordering::Relaxed);
        }
        CACHED_BYTES.add(bytes_after.cast_signed() - bytes_before.cast_signed());
    }

    fn part(&self, region_id: u64) -> &Part {
        &self.parts[(region_id % PARTS as u64) as usize]
    }
}

impl Drop for EntryCache {
    fn drop(&mut self) {
        CACHED_BYTES.sub(self.bytes().cast_signed());
    }
}
