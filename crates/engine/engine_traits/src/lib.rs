//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod cf;
mod compaction;
#[cfg(feature = "conformance")]
pub mod conformance;
mod deprecated;
mod engine;
mod error;
mod file;
#[doc(hidden)]
pub mod internal;
mod options;
mod plain_file;
mod pressure;
mod stats;
mod write_batch;

pub use cf::Cf;
pub use compaction::{CompactionFilter, CompactionFilterFactory, Verdict};
pub use deprecated::*;
pub use engine::{EngineIterator, Iterable, KvEngine, Peekable, Snapshot};
pub use error::{Error, Result};
pub use file::{Compression, EntryVisitor, FileWriter};
pub use options::{IterOptions, ReadOptions, WriteOptions};
pub use pressure::{Backlog, CfPressure, WritePressure, WriteStall};
pub use stats::{CfStats, EngineStats};
pub use write_batch::WriteBatch;
