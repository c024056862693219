//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod attempts;
mod background;
mod batches;
mod client;
mod config;
mod deadline;
mod error;
mod gateway;
mod group_commit;
mod grpc;
mod keyspace;
mod lock_collector;
mod lock_resolver;
mod message;
mod passed_locks;
mod raw;
mod region_cache;
mod region_lookups;
mod router;
mod scan;
mod snapshot;
mod time_spec;
mod tool;
mod transaction;
mod transport;
mod watch;

pub use client::Client;
pub use client_types::{KeySpan, Scan};
pub use config::Config;
pub use error::{Error, Result};
pub use raw::{Checksum, ColumnFamily, RawClient, Swap, Ttl};
pub use scan::{Pair, Pairs};
pub use snapshot::{ReadFrom, Snapshot};
pub use transaction::{Transaction, TransactionOptions};
pub use txn_types::TimeStamp;
pub use watch::{Change, Stall, Watch, WatchEvent, WatchOptions};

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use security::internal::REJECTION_WORDS;

    pub use crate::client::over_transport;
    pub use crate::deadline::Deadline;
    pub use crate::gateway::Gateway;
    pub use crate::group_commit::GroupCommitter;
    pub use crate::grpc::{PD_BACKOFF_MAX, call_unary};
    pub use crate::lock_collector::{
        Collected, LockCollector, LockOutcome, LockPage, abort_transaction,
    };
    pub use crate::lock_resolver::Remaining;
    pub use crate::message::{Request, Response};
    pub use crate::passed_locks::PassedLocks;
    pub use crate::snapshot::Versioned;
    pub use crate::time_spec::{InvalidTime, TimeSpec};
    pub use crate::tool::{KeyForm, Located, Resolution, ToolClient, resolve_lock};
    pub use crate::transaction::ReadSet;
    pub use crate::transport::{CallError, GcBarrier, PlacementDriver, Transport};
    pub use crate::watch::wire::{
        FEATURES_HEADER, FeedFailure, MULTIPLEXING_FEATURE, WatchHeaders, set_old_value,
    };
}
