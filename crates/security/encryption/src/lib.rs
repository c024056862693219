//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod config;
mod directory;
mod error;
mod handle;
mod header;
mod key_file;
mod key_ring;
mod keystream;
mod master_key;
mod startup;

pub use crate::config::{Config, MasterKeyConfig, Method};

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::error::{Error, Result};
    pub use crate::handle::{Encryption, MasterKeyChange, Usage};
    pub use crate::startup::Layout;
}
