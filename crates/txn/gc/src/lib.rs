//! Garbage collection (GC) of obsolete MVCC versions. It must never remove anything before the safe
//! point is published to readers, or look at locks: the component that advances the safe point has
//! resolved the locks below it.
#![doc = include_str!("../README.md")]

mod collector;
mod compaction;
mod config;
mod decision;
mod expiry;
mod filter;
mod hash;
pub mod metrics;
mod pass;
mod progress;
mod raw;
mod removed_values;
mod staged;
mod tracked_range;

pub use collector::{Collector, Settings};
pub use config::Config;
pub use decision::{Decision, VersionAction};
pub use expiry::Expirer;
pub use filter::{raw_filter, write_filter};
pub use hash::{Horizon, hash_live_data};
pub use pass::{Data, Pass, ScannedRange, Step, Totals};
pub use raw::RawDecision;
pub use staged::ListStagedRanges;
