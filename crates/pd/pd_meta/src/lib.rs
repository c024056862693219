//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod deprecated;
mod error;
mod etcd_error;
pub mod meta_store;

pub use error::{Error, FatalHandler, Result};
pub use etcd_error::{EtcdError, EtcdResult};
