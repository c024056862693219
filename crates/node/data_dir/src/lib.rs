//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod bootstrap;
mod cluster_file;
mod data_encryption;
mod directory;
mod error;
pub mod format_mark;
mod generation;
mod history;
mod raft_log;
mod stored_timestamps;

pub use bootstrap::{Identity, bootstrap, check_format, highest_id, read_ident};
pub use cluster_file::ClusterFile;
pub use data_encryption::{DataEncryption, Rotation};
pub use directory::{DataDir, check_nothing_is_missing};
pub use error::{Error, Result};
pub use generation::{Generations, PdLocation};
pub use history::{RememberedGaps, check_pd};
pub use raft_log::{raft_log_error, raftstore_error};
pub use stored_timestamps::{Scanned, StoredTimestamps};
