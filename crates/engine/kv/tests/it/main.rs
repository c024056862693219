//! Integration tests of the local engine: durability and rejections under the stepper on the
//! in-memory engine, and group commit with threads on RocksDB.

#![allow(clippy::unwrap_used, reason = "test code")]

mod conformance;
mod crash;
mod destroy;
#[cfg(feature = "failpoints")]
mod failpoints;
mod fixture;
mod flashback;
mod group_commit;
mod rejections;
mod snapshots;
mod unlock;
