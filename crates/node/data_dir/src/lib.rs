//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod bootstrap;
mod cluster_file;
mod data_encryption;
mod directory;
mod format_mark;
mod generation;
mod history;
mod raft_log;
mod stored_timestamps;

pub use bootstrap::Identity;
pub use directory::DataDir;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::bootstrap::{bootstrap, check_format, highest_id, local_region, read_ident};
    pub use crate::cluster_file::ClusterFile;
    pub use crate::data_encryption::DataEncryption;
    pub use crate::directory::check_nothing_is_missing;
    pub use crate::generation::{Generations, PdLocation};
    pub use crate::history::{RememberedGaps, check_pd};
    pub use crate::raft_log::{raft_log_error, raftstore_error};
    pub use crate::stored_timestamps::{Scanned, StoredTimestamps};

    /// The format number of a data directory.
    pub mod format_mark {
        pub use crate::format_mark::{RAFT, check_without_raft, merge_hook, raise};
    }
}
