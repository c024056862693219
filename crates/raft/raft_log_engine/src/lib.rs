//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod batch;
mod cache;
mod cached;
#[cfg(feature = "conformance")]
pub mod conformance;
mod disk;
mod error;
mod memory;
pub mod metrics;
mod raft_log;
mod span;
mod timed;

pub use batch::{LogBatch, LogChange};
pub use cached::CachedLog;
pub use disk::{Config, DiskLog, LogOwner, remove_log, verify_log};
pub use error::{Error, Result};
pub use memory::MemoryLog;
pub use raft_log::{Durability, RaftLog};
pub use timed::TimedLog;
