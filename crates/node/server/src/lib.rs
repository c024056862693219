//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

pub mod config;
mod deprecated;
mod features;
mod grpc;
pub mod metrics;
mod node;
mod regions;
mod roles_reference;
pub mod signal;
mod startup;
mod status;

pub use data_dir::{DataDir, Identity};
pub use deprecated::*;
pub use grpc::{
    BuilderFactory, GrpcBuilderFactory, Server, ServerOptions, ServerSetup, ServiceFactory,
};
pub use node::{Addrs, Node, NodeBuilder};
pub use node_config::{COMPATIBLE_VERSION, Error, Result, raise_open_file_limit};
pub use raft_transport::{RaftClient, RaftReports, SnapshotEnd};
pub use regions::{
    EngineContext, EngineOptions, Engines, OpenPd, ResizeBackgroundJobs, ResizeCache, RocksEngines,
    replicated, replicated_on,
};
pub use status::HeapProfiler;
pub use store_tasks::{ControlHandler, NodeEngine, PdSplitIds, PdWiring, RegionEvent};

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::roles_reference::roles_reference;
}
