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

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::metrics::all as metrics;
    pub use crate::shared::{LogBackup, LogBackupParts, Settings};
}
