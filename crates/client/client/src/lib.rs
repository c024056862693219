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
mod rejection;
mod router;
mod safe_point;
mod scan;
mod snapshot;
mod time_spec;
mod tool;
mod transaction;
mod transport;
mod watch;

pub use client::Client;
pub use config::Config;
pub use deadline::Deadline;
pub use error::{Error, Result};
pub use gateway::Gateway;
pub use group_commit::GroupCommitter;
pub use grpc::{PD_BACKOFF_MAX, call_unary};
pub use lock_collector::{Collected, LockCollector, LockOutcome, LockPage};
pub use lock_resolver::Remaining;
pub use message::{Request, Response};
pub use passed_locks::PassedLocks;
pub use raw::{Checksum, ColumnFamily, RawClient, Swap, Ttl};
pub use rejection::{Rejection, RejectionKind};
pub use scan::{Pair, Pairs};
pub use snapshot::{ReadFrom, Snapshot, Versioned};
pub use time_spec::{ClockSkew, InvalidTime, TimeSpec};
pub use tool::{KeyForm, Located, Resolution, ToolClient};
pub use transaction::{ReadSet, Transaction, TransactionOptions};
pub use transport::{CallError, GcBarrier, PlacementDriver, StoreKind, Transport};
pub use txn_types::{KeySpan, Scan, TimeStamp};
pub use watch::wire::{
    FEATURES_HEADER, FeedFailure, MULTIPLEXING_FEATURE, WatchHeaders, set_old_value,
};
pub use watch::{Change, Stall, Watch, WatchEvent, WatchOptions};
