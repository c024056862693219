//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod change;
mod error;
mod etcd_error;
mod events;
mod key_range;
mod lease;
mod live_keys;
pub mod meta_store;
mod range;
mod range_index;
pub mod requests;
mod store;
mod txn;

pub use change::{EtcdChange, KeyWrite, Position};
pub use error::{Error, FatalHandler, Result};
pub use etcd_error::{EtcdError, EtcdResult};
pub use events::{EventBatch, WatchFilter, event_bytes};
pub use key_range::{Bounds, KeyRange};
pub use lease::{Lease, Leases};
pub use range::SCANNED_KEYS_MAX;
pub use range_index::RangeIndex;
pub use store::{EtcdLimits, EtcdState};
pub use txn::txn_writes;

#[cfg(test)]
mod tests;
