//! Stores with their regions in one thread, on engines and logs in memory that can crash.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod ahead;
mod apart;
mod cluster;
mod deaths;
mod elections;
mod faults;
mod full_disk;
mod input;
mod restarts;
mod scripts;
