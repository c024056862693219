//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod change;
mod error;
mod etcd_error;
mod events;
mod key_range;
mod lease;
pub mod meta_store;
mod range;
pub mod requests;
mod store;
mod txn;

pub use change::{EtcdChange, KeyWrite, Position};
pub use error::{Error, FatalHandler, Result};
pub use etcd_error::{EtcdError, EtcdResult};
pub use events::{EventBatch, WatchFilter, event_bytes};
pub use key_range::{Bounds, KeyRange};
pub use lease::{Lease, Leases};
pub use store::{EtcdLimits, EtcdState};
pub use txn::txn_writes;

#[cfg(test)]
mod tests;
