//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod authorization;
mod batch;
mod call;
mod connection;
mod deadlock;
mod details;
pub mod errors;
mod feedback;
mod flashback;
mod forward;
mod health;
mod in_flight;
mod message;
pub mod metrics;
pub mod pessimistic;
mod pipelined;
mod pushdown;
pub mod raw;
mod replicas;
pub mod rpc_table;
mod rpcs;
mod scan_rows;
mod service;
mod slow_log;
mod slow_score;
mod split;
pub mod txn;

pub use authorization::{AccessControl, LockResolver};
pub use batch::GrpcYield;
pub use deadlock::{DeadlockPeers, DeadlockService, FindLeader, OpenChannel};
pub use forward::ForwardTargets;
pub use health::{HealthService, ServingStatus};
pub use in_flight::InFlight;
pub use message::Failure;
pub use service::{Service, ServiceParts};
pub use slow_log::SlowLog;
