//! Test tools without gRPC. This crate must only be used by tests.
#![doc = include_str!("../README.md")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod damage;
pub mod lists;
pub mod log;
pub mod mysql;
pub mod object_server;
pub mod registers;
pub mod script;
pub mod skip;
pub mod tier;
