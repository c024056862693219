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

pub use dump::Dump;
pub use error::{Error, Result};
pub use export::{Export, export};
pub use findings::Findings;
pub use import::{Import, apply_batch, import, imported_revision};
pub use layout::{RECORD_PREFIX, is_store_generation};
pub use pause::Pause;
pub use report::Report;

/// The metadata of this project's PD, by key.
pub type Entries = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;

/// New values for etcd keys, or `None` for a deletion.
pub type Writes = std::collections::BTreeMap<Vec<u8>, Option<Vec<u8>>>;
