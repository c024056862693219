//! What an engine reports to the tasks that maintain it: corrupt files, the cost of a compaction,
//! and the state of its WAL bypass and of its blob GC.

use crate::{Cf, EngineRange};

/// A live SST in which, or in whose blobs, a read or a compaction has found corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptFile {
    /// The name of the file in the engine's directory.
    pub name: String,
    /// The column family of the file.
    pub cf: Cf,
    /// The range that contains all keys of the file.
    pub range: EngineRange,
}

/// What the compaction of a deleted range would gain and cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionEstimate {
    /// The bytes that the range takes in memtables and files, including deleted entries.
    pub range_bytes: u64,
    /// The bytes of the memtables and of the SSTs that overlap the range.
    pub input_bytes: u64,
}

/// The progress of an engine that is writing past its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalBypassState {
    /// The sequence number of the last write.
    pub last_sequence: u64,
    /// All writes up to this sequence number are durable.
    pub last_flushed_sequence: u64,
    /// The bytes that have bypassed the WAL since the engine was opened.
    pub bypassed_bytes: u64,
}

/// How much a store needs the space that garbage takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceNeed {
    /// The store accepts writes.
    Normal,
    /// The store rejects writes: it is down to the reserve of its disk, or of its capacity.
    Urgent,
}

/// Whether an engine is collecting the garbage of its blob files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlobGc {
    /// There is too little garbage, or too little free space to move the live blobs.
    Idle,
    /// Compactions move the live blobs out of the oldest files.
    Running,
}
