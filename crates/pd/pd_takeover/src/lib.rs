//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod dump;
mod error;
mod export;
mod findings;
mod import;
mod layout;
mod pause;
mod report;

/// What only `tikv-ctl` needs. These items may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::dump::Dump;
    pub use crate::error::{Error, Result};
    pub use crate::export::{Export, export};
    pub use crate::findings::Findings;
    pub use crate::import::{Import, apply_batch, import, imported_revision};
    pub use crate::layout::{RECORD_PREFIX, is_store_generation};
    pub use crate::pause::Pause;
    pub use crate::report::Report;

    /// The metadata of this project's PD, by key.
    pub type Entries = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;

    /// New values for etcd keys, or `None` for a deletion.
    pub type Writes = std::collections::BTreeMap<Vec<u8>, Option<Vec<u8>>>;
}
