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

pub use config::{Config, MasterKeyConfig, Method};
pub use error::{Error, Result};
pub use handle::{Encryption, MasterKeyChange, Usage};
pub use master_key::Fingerprint;
pub use startup::Layout;
