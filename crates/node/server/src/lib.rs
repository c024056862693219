//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

pub mod config;
mod features;
mod grpc;
pub mod metrics;
mod node;
mod regions;
mod roles_reference;
pub mod signal;
mod startup;
mod status;

pub use grpc::ServiceFactory;
pub use node::{Addrs, Node, NodeBuilder};
pub use node_config::{COMPATIBLE_VERSION, Error, Result, raise_open_file_limit};
pub use roles_reference::roles_reference;
pub use status::HeapProfiler;
