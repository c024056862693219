//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod archive;
mod backup;
mod barrier;
mod changes;
mod check;
mod cluster;
mod concurrent_writes;
mod error;
mod export;
mod import;
mod ingest;
mod keys;
mod log;
mod manifest;
mod monitor;
mod outage;
mod reservation;
mod restore;
mod scan;
mod session;
mod sst;
mod stored;
mod totals;
mod undo;
mod workers;

pub use api_version::ApiVersion;
pub use archive::Location;
pub use backup::{Backup, BackupOptions, Compression};
pub use check::{Caveat, Check};
pub use cluster::Cluster;
pub use error::{Error, Result};
pub use export::require_no_gap;
pub use import::{AscendingImport, Import, ImportOptions, ImportSummary, Order, ReadAgain, Visit};
pub use keys::KeyKind;
pub use log::retention::RetentionClock;
pub use log::schedule::tend_log;
pub use log::{
    LogComparison, LogGap, LogOptions, LogSummary, LogTaskStatus, Truncation, Window, describe_log,
    end_of_log, truncate_log, verify_log,
};
pub use monitor::{Event, Monitor, Progress};
pub use restore::{PointRestore, PointRestoreSummary, Restore, RestoreOptions, RestoreSummary};
pub use stored::{BackupSummary, verify};
pub use totals::Totals;
pub use txn_types::{KeyRange, TimeStamp};
pub use undo::{Undo, UndoCounts, UndoOptions};
