//! The counters that RocksDB keeps for each thread. They count at its default level of statistics.

use engine_traits::ReadCounts;
use rocksdb::perf::{PerfContext, PerfMetric};

thread_local! {
    static COUNTERS: PerfContext = PerfContext::default();
}

/// Returns how often the iterators of this thread have moved by one entry in a memtable.
pub(crate) fn memtable_steps() -> u64 {
    let steps = COUNTERS.try_with(|counters| {
        counters.metric(PerfMetric::NextOnMemtableCount)
            + counters.metric(PerfMetric::PrevOnMemtableCount)
    });

    // A thread that is exiting has no counters.
    steps.unwrap_or(0)
}

pub(crate) fn read_counts() -> ReadCounts {
    let counts = COUNTERS.try_with(|counters| ReadCounts {
        tombstones_skipped: counters.metric(PerfMetric::InternalDeleteSkippedCount),
        entries_skipped: counters.metric(PerfMetric::InternalKeySkippedCount),
        block_cache_hits: counters.metric(PerfMetric::BlockCacheHitCount),
        block_reads: counters.metric(PerfMetric::BlockReadCount),
        block_read_bytes: counters.metric(PerfMetric::BlockReadByte),
    });

    counts.unwrap_or_default()
}
