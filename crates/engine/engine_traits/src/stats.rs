//! Engine statistics for metrics and status pages. They are estimates and never inputs to a
//! decision.

use crate::Cf;

/// Statistics of an engine. Counters start when the engine is opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EngineStats {
    /// One entry per column family, in the order of [`Cf::ALL`].
    pub cfs: Vec<CfStats>,
    /// Calls of `write` that were applied.
    pub writes: u64,
    /// Number of WAL syncs.
    pub wal_syncs: u64,
    /// Bytes written to the WAL.
    pub wal_bytes: u64,
    /// Bytes held by the shared block cache.
    pub block_cache_bytes: u64,
    /// Capacity of the shared block cache.
    pub block_cache_capacity: u64,
    /// Block reads that the cache served.
    pub block_cache_hits: u64,
    /// Block reads that went to the file.
    pub block_cache_misses: u64,
    /// Time spent in write stalls, in microseconds.
    pub stall_micros: u64,
    /// Background errors since the engine was opened. Each one is serious.
    pub background_errors: u64,
    /// Flushes and compactions that are running.
    pub running_background_jobs: u64,
}

/// Statistics of one column family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CfStats {
    /// The column family.
    pub cf: Cf,
    /// Estimated number of entries.
    pub estimated_keys: u64,
    /// Bytes of live SSTs.
    pub live_file_bytes: u64,
    /// Bytes of memtables.
    pub mem_table_bytes: u64,
    /// Bytes of indexes and filters outside the block cache.
    pub table_reader_bytes: u64,
    /// Estimated bytes that compactions still have to rewrite.
    pub pending_compaction_bytes: u64,
    /// Number of level 0 files.
    pub level0_files: u64,
    /// Memtables that wait to be flushed.
    pub immutable_mem_tables: u64,
}

impl CfStats {
    /// Returns statistics for `cf` with all values zero.
    pub fn new(cf: Cf) -> Self {
        CfStats {
            cf,
            estimated_keys: 0,
            live_file_bytes: 0,
            mem_table_bytes: 0,
            table_reader_bytes: 0,
            pending_compaction_bytes: 0,
            level0_files: 0,
            immutable_mem_tables: 0,
        }
    }
}
