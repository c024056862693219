//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod authorization;
mod batch;
mod call;
mod deadlock;
mod deprecated;
mod details;
pub mod errors;
mod feedback;
mod flashback;
mod forward;
mod health;
mod in_flight;
mod message;
pub mod metrics;
mod pessimistic;
mod pipelined;
mod pushdown;
mod raw;
mod replicas;
pub mod rpc_table;
mod rpcs;
mod scan_rows;
mod service;
mod slow_log;
mod slow_score;
mod split;
mod txn;

pub use deadlock::{DeadlockPeers, DeadlockService, FindLeader, OpenChannel};
pub use forward::ForwardTargets;
pub use health::{HealthService, ServingStatus};
pub use in_flight::InFlight;
pub use message::Failure;
pub use raft_transport::{
    CLUSTER_HEADER, InboxFull, RaftInbox, ServiceIdentity, SnapshotFiles, SnapshotInbox,
    SnapshotPart, queued_bytes, snapshot_time_max,
};
pub use service::Service;
pub use slow_log::SlowLog;

/// The handlers without gRPC, for tests that run a client in one thread. They may change in any
/// release.
#[doc(hidden)]
pub mod internal {
    pub use crate::authorization::{AccessControl, LockResolver};
    pub use crate::batch::GrpcYield;
    pub use crate::pessimistic::{
        future_acquire as pessimistic_lock, future_rollback as pessimistic_rollback,
    };
    pub use crate::raw::{
        future_batch_delete as raw_batch_delete, future_batch_get as raw_batch_get,
        future_batch_put as raw_batch_put, future_checksum as raw_checksum,
        future_compare_and_swap as raw_compare_and_swap, future_delete_range as raw_delete_range,
        future_get as raw_get, future_get_key_ttl as raw_get_key_ttl, future_put as raw_put,
        future_scan as raw_scan,
    };
    pub use crate::txn::{
        future_batch_get as batch_get, future_batch_rollback as batch_rollback,
        future_check_secondary_locks as check_secondary_locks,
        future_check_txn_status as check_txn_status, future_commit as commit, future_get as get,
        future_prewrite as prewrite, future_resolve_lock as resolve_lock, future_scan as scan,
        future_scan_lock as scan_lock, future_txn_heart_beat as txn_heart_beat,
    };
}
