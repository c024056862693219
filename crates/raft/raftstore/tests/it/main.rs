//! Tests of whole stores in one thread, on in-memory engines and logs that can crash.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod async_apply;
mod bounds;
mod cluster;
mod consistency;
mod early_send;
mod elections;
mod failover;
mod faults;
mod follower_reads;
mod free_space;
mod full_disk;
mod growth;
mod healing;
mod ingest;
mod input;
mod leases;
mod membership;
mod merge;
mod old_copy_recovery;
mod pipeline;
mod restarts;
mod scripts;
mod stalls;
mod unsupported;
mod wal_bypass;
