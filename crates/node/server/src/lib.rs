//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

pub mod config;
mod error;
mod features;
mod grpc;
pub mod metrics;
mod node;
mod regions;
mod roles_reference;
pub mod signal;
mod startup;
mod status;

pub use error::{Error, Result};
pub use grpc::ServiceFactory;
pub use node::{Addrs, Node, NodeBuilder};
pub use node_config::{COMPATIBLE_VERSION, raise_open_file_limit};
pub use roles_reference::roles_reference;
pub use status::HeapProfiler;
