//! Compaction filters: the factories that RocksDB gets when it opens, and the slots that
//! `filter_compactions` fills later.
//!
//! RocksDB needs its factories before it opens, but the caller may have to read the data before it
//! knows which entries may be removed. Until a slot is filled, every entry is kept.
//!
//! RocksDB also passes deleted entries to a filter: it applies range tombstones after the filter,
//! and a tombstone may be in an SST outside the compaction. For example, a client deletes a range
//! with `k@20` and then restores `k@10`. A GC filter sees both, and takes `k@10` for obsolete.
//!
//! So before the engine removes a version, it looks up the newer version that the filter has last
//! kept. If that one is not live, a new filter decides again, as if the compaction began here.
//!
//! A range that is replaced after the lookup needs no care. A removal has the sequence number of
//! the removed entry, so it cannot affect anything that is written after the compaction began.

use std::ffi::CStr;
use std::sync::{Arc, OnceLock, Weak};

use engine_traits::{Cf, CompactionFilter, CompactionFilterFactory, Verdict};
use rocksdb::compaction_filter_factory::CompactionFilterContext;
use rocksdb::{CompactionDecision, ReadOptions};

use crate::owned::{CompactionCursor, OpenDb};

const NAME: &CStr = c"tikv.compaction-filter";

/// The versions of a key differ only in this many last bytes.
const TIMESTAMP_BYTES: usize = 8;

/// A cursor pins memtables, so a compaction drops its cursor after this many entries.
const ENTRIES_PER_CURSOR: u64 = 4096;

/// The lookup of a deleted key gives up after this many tombstones.
const SKIPPED_TOMBSTONES_MAX: u64 = 16;

/// Where the factory of a column family will be.
pub(crate) type Slot = Arc<OnceLock<FilterSource>>;

/// What the compactions of one column family need to create their filters.
#[derive(Clone)]
pub(crate) struct FilterSource {
    pub(crate) factory: CompactionFilterFactory,
    /// Weak, because the database owns the slot.
    pub(crate) db: Weak<OpenDb>,
    pub(crate) cf: Cf,
}

impl FilterSource {
    /// Opens a cursor over the live data, unless the database is closing.
    fn open_cursor(&self) -> Option<CompactionCursor> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.fill_cache(false);
        options.set_max_skippable_internal_keys(SKIPPED_TOMBSTONES_MAX);

        Some(CompactionCursor::new(self.db.upgrade()?, self.cf, options))
    }
}

/// The factory that RocksDB has.
pub(crate) struct SlotFactory(pub(crate) Slot);

impl rocksdb::compaction_filter_factory::CompactionFilterFactory for SlotFactory {
    type Filter = Filter;

    fn create(&mut self, _: CompactionFilterContext) -> Filter {
        Filter(self.0.get().map(CheckedFilter::new))
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The filter of one compaction.
pub(crate) struct Filter(Option<CheckedFilter>);

impl rocksdb::compaction_filter::CompactionFilter for Filter {
    fn filter(&mut self, _level: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        let verdict = match &mut self.0 {
            Some(filter) => filter.decide(key, value),
            None => Verdict::Keep,
        };
        match verdict {
            Verdict::Keep => CompactionDecision::Keep,
            Verdict::Remove => CompactionDecision::Remove,
            Verdict::Replace(value) => CompactionDecision::Change(value),
        }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The caller's filter, with its removals checked against the live data.
struct CheckedFilter {
    source: FilterSource,
    filter: CompactionFilter,
    /// The entry that `filter` has last kept. The key is empty once the entry has been looked up.
    kept_key: Vec<u8>,
    kept_value: Vec<u8>,
    /// Lookups ascend, so one cursor decompresses each block once, where point reads would not.
    cursor: Option<CompactionCursor>,
    entries: u64,
}

impl CheckedFilter {
    fn new(source: &FilterSource) -> Self {
        CheckedFilter {
            source: source.clone(),
            filter: (source.factory)(),
            kept_key: Vec::new(),
            kept_value: Vec::new(),
            cursor: None,
            entries: 0,
        }
    }

    fn decide(&mut self, key: &[u8], value: &[u8]) -> Verdict {
        self.entries += 1;
        if self.entries.is_multiple_of(ENTRIES_PER_CURSOR) {
            self.cursor = None;
        }

        let mut verdict = (self.filter)(key, value);
        if verdict == Verdict::Remove && are_versions_of_one_key(&self.kept_key, key) {
            if !self.is_kept_entry_live() {
                self.filter = (self.source.factory)();
                verdict = (self.filter)(key, value);
            }
            self.kept_key.clear();
        }

        if verdict != Verdict::Remove {
            key.clone_into(&mut self.kept_key);
            value.clone_into(&mut self.kept_value);
        }
        verdict
    }

    /// Returns false if the lookup fails, which only makes the compaction keep more.
    fn is_kept_entry_live(&mut self) -> bool {
        if self.cursor.is_none() {
            self.cursor = self.source.open_cursor();
        }

        let cursor = self.cursor.as_mut();
        cursor.is_some_and(|cursor| cursor.finds(&self.kept_key, &self.kept_value))
    }
}

fn are_versions_of_one_key(left: &[u8], right: &[u8]) -> bool {
    let Some(user_key_len) = left.len().checked_sub(TIMESTAMP_BYTES) else {
        return false;
    };
    left.len() == right.len() && left[..user_key_len] == right[..user_key_len]
}
