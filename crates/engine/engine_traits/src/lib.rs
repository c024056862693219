//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod cf;
mod compaction;
#[cfg(feature = "conformance")]
pub mod conformance;
mod empty_spans;
mod engine;
mod error;
mod file;
mod maintenance;
mod newer_entries;
mod options;
mod pressure;
mod put_watch;
mod range;
mod range_latch;
mod read_counts;
mod stats;
mod write_batch;

pub use cf::Cf;
pub use compaction::{CompactionFilter, CompactionFilterFactory, Verdict};
pub use empty_spans::{BatchChanges, EmptySpans, ScanFrom, SnapshotSpans};
pub use engine::{EngineIterator, Iterable, KvEngine, Peekable, Snapshot};
pub use error::{Error, Result};
pub use file::{Compression, EntryVisitor, FileWriter};
pub use maintenance::{BlobGc, CompactionEstimate, CorruptFile, SpaceNeed, WalBypassState};
pub use newer_entries::NewerEntries;
pub use options::{IterOptions, ReadOptions, WriteOptions};
pub use pressure::{Backlog, CfPressure, WritePressure, WriteStall};
pub use put_watch::{PutFence, PutInFlight, PutWatch, PutWatches};
pub use range::{EngineRange, overlap};
pub use range_latch::{RangeLatch, RangeLatches, ReplacedRanges, ReplacementWatch};
pub use read_counts::ReadCounts;
pub use stats::{CfStats, EngineStats};
pub use write_batch::WriteBatch;
