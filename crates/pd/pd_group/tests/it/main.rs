//! Tests of a PD group in one process.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod failpoints;
mod failures;
mod members;
mod slow_members;
