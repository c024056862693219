//! A log backup without TiDB: the task that writes it, and what can be restored from it.
//!
//! Its storage has the log in BR's format, base backups below `base`, and a catalog of those. A
//! restore takes the latest base that fits, and folds the log since then on top of it.

pub(crate) mod catalog;
mod flushes;
pub(crate) mod fold;
pub(crate) mod stored;
mod task;
mod truncate;

pub use self::stored::{LogGap, LogSummary, Window, describe_log, verify_log};
pub use self::task::{LogOptions, LogTaskStatus};
pub use self::truncate::{Truncation, truncate_log};
