//! Test tools for RPCs. This crate must only be used by tests, and must not depend on the server
//! under test.
#![doc = include_str!("../README.md")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod bytes_rpc;
pub mod sample;
pub mod spoil;
pub mod streams;
pub mod varint;
