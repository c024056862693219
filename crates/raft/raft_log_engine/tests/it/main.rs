//! Integration tests of the Raft logs: the conformance suite for each, and their specific features.

#![allow(clippy::unwrap_used, reason = "test code")]

mod cached;
mod directory;
mod disk;
mod encrypted;
#[cfg(feature = "failpoints")]
mod failpoints;
mod fixture;
mod memory;
mod purge;
