//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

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
