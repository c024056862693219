//! Test tools without gRPC. This crate must only be used by tests.
#![doc = include_str!("../README.md")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod bank;
pub mod crashes;
pub mod damage;
pub mod lists;
pub mod log;
mod logical_clock;
pub mod mysql;
pub mod object_server;
pub mod registers;
pub mod requests;
pub mod script;
pub mod skip;
pub mod tier;
pub mod timestamps;

pub use logical_clock::LogicalClock;

/// The outcome of a transaction or a raw write, as far as its client knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Outcome {
    /// The client received no definite result.
    #[default]
    Unknown,
    /// The transaction committed.
    Committed,
    /// The transaction did not commit and never will.
    Failed,
}
