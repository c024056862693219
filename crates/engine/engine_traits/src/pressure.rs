//! The backlog of flushes and compactions.
//!
//! An engine that falls too far behind stalls all writers at once, for an unbounded time. Flow
//! control reads these values and throttles individual writers before that happens. Unlike
//! [`EngineStats`](crate::EngineStats) they are inputs to a decision, and cheap enough to read 10
//! times a second.

use crate::Cf;

/// The pending background work of one column family.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Backlog {
    /// Memtables that are full and not yet flushed.
    pub immutable_mem_tables: u64,
    /// Overlapping level 0 files that wait for compaction.
    pub level0_files: u64,
    /// Estimated bytes that compactions still have to rewrite.
    pub pending_compaction_bytes: u64,
}

/// The backlog of one column family, and its limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CfPressure {
    /// The column family.
    pub cf: Cf,
    /// The current backlog.
    pub backlog: Backlog,
    /// The backlog at which the engine starts to stall writes. All values are above zero.
    pub limit: Backlog,
    /// The size of one memtable in bytes. Above zero.
    pub mem_table_bytes: u64,
}

/// The write stall state of an engine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum WriteStall {
    /// Writes are not stalled.
    #[default]
    Free,
    /// Writes are delayed.
    Slowed,
    /// Writes are stopped.
    Stopped,
}

/// The write pressure of an engine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WritePressure {
    /// One entry for each column family of [`Cf::DATA`], in that order.
    pub cfs: [CfPressure; Cf::DATA.len()],
    /// The current write stall state.
    pub held_back: WriteStall,
}
