//! Tests of scheduling through the public API: golden scripts and simulated clusters.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod index;
mod merge;
mod script;
mod simulation;
