//! Tests of the engine on one store and on three, on a single thread.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod conformance;
mod drain;
mod full_disk;
mod panics;
mod slow_disks;
mod splits;
mod status;
mod stores;
mod suspends;
mod transfers;
mod write_stalls;
