//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod addresses;
mod below;
mod bootstrap;
mod builder;
mod clock_skew;
pub mod config;
mod data_dir;
mod debug;
mod disk_watch;
mod engines;
mod error;
mod format_mark;
mod gc;
mod grpc_threads;
mod heartbeat;
pub mod metrics;
mod net;
mod node;
mod node_engine;
mod node_state;
mod online;
mod pessimistic;
mod raft_engine;
mod refused_orders;
mod region_watch;
mod server;
pub mod signal;
mod status;
mod sys;

pub use bootstrap::Identity;
pub use builder::{BuilderFactory, GrpcBuilderFactory, ServiceFactory};
pub use data_dir::DataDir;
pub use engines::{Engines, OpenPd, ResizeCache, RocksEngines};
pub use error::{Error, Result};
pub use node::{Addrs, Node, NodeBuilder};
pub use node_engine::{Foundation, NodeEngine, RegionEvent};
pub use raft_engine::{replicated, replicated_on};
pub use raft_transport::{RaftClient, RaftReports, SnapshotEnd};
pub use server::{Server, ServerOptions};
pub use status::HeapProfiler;

/// The release of TiKV whose behaviour clients may count on; they choose features by it.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
