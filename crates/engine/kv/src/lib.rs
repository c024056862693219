//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

#[cfg(feature = "conformance")]
pub mod conformance;
mod engine;
mod error;
pub mod in_memory_locks;
mod local;
pub mod metrics;
mod read_meter;
pub mod region_check;
pub mod region_error;
mod region_snapshot;
mod region_spans;
pub mod space;

pub use engine::{
    Engine, Leadership, Modify, Snapshot, SnapshotContext, Subscribed, WriteData, WriteEvent, write,
};
pub use error::{Error, Result, WriteOutcome};
pub use local::{Config, LocalEngine, LocalRegion, LocalStats, OnFatal};
pub use read_meter::{MeteredRead, ReadMeter};
pub use region_snapshot::{RegionBounds, RegionIterator, RegionSnapshot};
pub use region_spans::{KeyBounds, RegionSpans};
pub use space::DiskStatus;
