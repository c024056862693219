//! Crate root: modules and exports. Product crates may use this crate only as a dev-dependency.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::unwrap_used,
    reason = "a simulation reports failure by panicking"
)]

mod bank;
mod client;
mod cluster;
mod costs;
mod counters;
mod deadlocks;
mod detectors;
mod elections;
mod failover;
mod faults;
mod flashback;
mod garbage;
mod growth;
mod healing;
mod leases;
mod lists;
mod long_links;
pub mod members;
mod network;
mod partitioned_leader;
mod pd_client;
mod pd_cluster;
mod pessimistic;
mod play;
mod registers;
mod replicas;
mod resolve;
mod seeds;
mod sizes;
mod slow_disks;
mod sockets;
mod stalled_split;
mod targeted_faults;
mod transactions;

pub use play::{Report, play};
pub use seeds::first_failure;
