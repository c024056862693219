//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod access_control;
mod addresses;
mod blob_gc;
mod bootstrap;
mod builder;
mod cgroup;
mod clock_skew;
mod cluster_file;
pub mod config;
mod consistency;
mod control;
mod data_dir;
mod data_encryption;
mod debug;
mod deprecated;
mod disk_watch;
mod engines;
mod error;
mod floors;
mod format_mark;
mod forwarding;
mod gc;
mod generation;
mod grpc_threads;
mod heartbeat;
mod history;
mod keyspace_data;
mod load_split;
pub mod metrics;
mod net;
mod node;
mod node_engine;
mod node_state;
mod online;
mod pessimistic;
mod process_usage;
mod raft_engine;
mod range_count;
mod readiness;
mod region_watch;
mod rejected_steps;
mod removal;
mod resolved_ts;
mod resource_groups;
mod roles_reference;
mod saturation;
mod scrub;
mod server;
pub mod signal;
mod stale_peers;
mod status;
mod storage_builder;
mod stored_timestamps;
mod sys;
mod wiring;

pub use bootstrap::Identity;
pub use builder::{BuilderFactory, GrpcBuilderFactory, ServiceFactory};
pub use control::ControlHandler;
pub use data_dir::DataDir;
pub use deprecated::*;
pub use engines::{Engines, OpenPd, ResizeBackgroundJobs, ResizeCache, RocksEngines};
pub use error::{Error, Result};
pub use node::{Addrs, Node, NodeBuilder};
pub use node_engine::{EngineContext, NodeEngine, RegionEvent};
pub use raft_engine::{PdSplitIds, replicated, replicated_on};
pub use raft_transport::{RaftClient, RaftReports, SnapshotEnd};
pub use server::{Server, ServerOptions};
pub use status::HeapProfiler;
pub use sys::raise_open_file_limit;
pub use wiring::PdWiring;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::roles_reference::roles_reference;
}

/// The TiKV release whose behaviour clients can rely on; they select features by this version.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
