//! A log backup without TiDB: the task that writes it, and what can be restored from it.
//!
//! Its storage has the log in BR's format, base backups below `base`, and a catalog of those. A
//! restore takes the latest base that fits, and folds the log since then on top of it.

mod base_pairs;
pub(crate) mod catalog;
mod commands;
pub(crate) mod destination;
mod flushes;
pub(crate) mod fold;
mod gaps;
pub(crate) mod past;
pub(crate) mod retention;
pub(crate) mod schedule;
pub(crate) mod stored;
pub(crate) mod task;
mod truncate;
pub(crate) mod verify;

pub use self::commands::LogOptions;
pub use self::gaps::LogGap;
pub use self::stored::{LogSummary, Window, describe_log};
pub use self::task::LogTaskStatus;
pub use self::truncate::{Truncation, end_of_log, truncate_log};
pub use self::verify::{LogComparison, verify_log};
