//! Crate root: modules and exports. Product crates may use this crate only as a dev-dependency.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::unwrap_used,
    reason = "a simulation reports failure by panicking"
)]

mod admin;
mod all_slow;
mod application;
mod bank;
mod client;
mod cluster;
mod control;
mod costs;
mod counters;
mod deadlocks;
mod detectors;
mod elections;
mod failover;
mod faults;
mod feeds;
mod flashback;
mod garbage;
mod ground_truth;
mod growth;
mod healing;
mod ingest;
mod leases;
mod ledger;
mod lists;
mod long_links;
pub mod members;
mod merges;
mod network;
mod operations;
mod partitioned_leader;
mod pd_client;
mod pd_cluster;
mod pessimistic;
mod play;
mod races;
mod registers;
mod replica_reads;
mod replicas;
mod request;
mod rules;
mod seeds;
mod sizes;
mod slow_consumer;
mod slow_disks;
mod sockets;
mod stalled_split;
mod targeted_faults;
mod transactions;
mod unsafe_recovery;
mod watch;
mod workloads;

pub use play::{Report, Scenario, play};
pub use seeds::first_failure;
