//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

pub mod extension;
pub mod last_backup;
mod probe;
mod recovery;
pub mod rpc;
pub mod settings;
mod store;
#[doc(hidden)]
pub mod store_warnings;
pub mod transfer;

pub use probe::{Floors, LockWait, Probe, ProbeRequest, RegionGroup, Traffic, id_digest};
pub use recovery::{Replica, Replicas, Step, WireRegion};
pub use rpc::{Error, Result};
pub use store::{Call, GrpcControl, Request, Response, StoreControl, service};

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    /// The prefix of the names in PD's global configuration that record an unfinished restore.
    pub const RESTORE_PREFIX: &str = "tikv-ctl-restore-";
}
