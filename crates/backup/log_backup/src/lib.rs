//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod buffer;
mod flush;
mod history;
mod keeper;
mod metrics;
mod range_reads;
mod recorder;
mod regions;
mod service;
mod shared;
mod supervisor;
mod task;

pub use metrics::all as metrics;
pub use shared::{LogBackup, LogBackupParts, Settings};
