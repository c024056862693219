//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

pub mod access_policy;
mod digest;
mod discard;
pub mod encryption;
pub mod extension;
pub mod feeds;
pub mod floors;
pub mod gap_records;
mod keyspaces;
pub mod last_backup;
pub mod log_task;
mod probe;
pub mod range_checkpoints;
pub mod range_count;
#[cfg(test)]
mod recorded;
mod recovery;
pub mod rpc;
pub mod settings;
mod store;
pub mod store_warnings;
pub mod transfer;
pub mod tso_pauses;

pub use digest::{Contents, Digest, DigestRequest, PartDigests};
pub use discard::DISCARD;
pub use keyspaces::{
    CREATE_KEYSPACE, KEYSPACES_WITH_DATA, KeyspaceCreation, KeyspaceDefinition, keyspaces_with_data,
};
pub use probe::{
    CorruptRegion, Floors, LockWait, Probe, ProbeRequest, RegionGroup, Traffic, id_digest,
};
pub use recovery::{Replica, Replicas, Step, WireRegion};
pub use rpc::{Error, Result};
pub use store::{Call, GrpcControl, Request, Response, StoreControl, service};

/// The prefix of the names in PD's global configuration that record the last backup of a part
/// of the cluster. It is followed by the kind of the keys, a slash and the name of that part.
pub const SCOPED_BACKUP_PREFIX: &str = "last-scoped-backup-";

/// The prefix of the names in PD's global configuration that record an unfinished restore.
pub const RESTORE_PREFIX: &str = "tikv-ctl-restore-";

/// The prefix of the names in PD's global configuration that have the generation of a store's
/// data directory. It is followed by the store id.
pub const STORE_GENERATION_PREFIX: &str = "store-generation-";
