//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod backoff;
mod config;
mod db;
mod directory;
mod error;
mod failure;
mod garbage;
mod instance;
mod oracle;
mod pinned_path;
mod records;
mod reserve;
mod scan;
mod snapshot;
mod store;
mod transaction;

pub use config::Config;
pub use db::Db;
pub use error::{Error, Result};
pub use txn_types::{KeySpan, Scan};
// With these two, a program needs no other dependency.
pub use futures::TryStreamExt;
pub use futures::executor::block_on;
pub use scan::{Pair, Pairs};
pub use snapshot::Snapshot;
pub use transaction::{Transaction, TransactionOptions};
pub use txn_types::TimeStamp;
