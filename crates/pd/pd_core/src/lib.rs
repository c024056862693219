//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

pub mod change;
mod clock_lag;
mod cluster;
pub mod etcd_maintenance;
pub mod etcd_writes;
pub mod gc;
mod ids;
pub mod keyspaces;
pub mod metrics;
mod oracle;
mod planned_writes;
pub mod recovery;
pub mod regions;
pub mod resource_groups;
pub mod state;
pub mod stores;
pub mod tso;
pub mod version;

pub use cluster::Cluster;
pub use oracle::{BOUND_KEY as TSO_BOUND_KEY, Oracle, Reset};

/// The ids that PD skips when it continues from a stale copy of its data, or from none.
pub const ID_MARGIN: u64 = 100_000_000;
