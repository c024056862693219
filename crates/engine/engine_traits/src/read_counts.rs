//! What reads cost an engine below its iterators.

/// Counts that only grow. The difference of two is the cost of the reads between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCounts {
    /// The deletions that iterators have passed.
    pub tombstones_skipped: u64,
    /// The other entries that iterators have passed, visible or overwritten.
    pub entries_skipped: u64,
    /// The blocks that were found in the cache.
    pub block_cache_hits: u64,
    /// The blocks that were read from files.
    pub block_reads: u64,
    /// The bytes of those blocks.
    pub block_read_bytes: u64,
}
