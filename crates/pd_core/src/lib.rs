//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

pub mod change;
mod clock_lag;
mod cluster;
mod deprecated;
#[doc(hidden)]
pub mod etcd_maintenance;
pub mod gc;
pub mod ids;
pub mod keyspaces;
#[doc(hidden)]
pub mod metrics;
mod oracle;
pub mod recovery;
pub mod regions;
pub mod resource_groups;
pub mod state;
pub mod stores;
pub mod tso;
pub mod version;

pub use cluster::Cluster;
pub use oracle::{Oracle, Reset};
