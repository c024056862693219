//! Tests of complete nodes: startup, requests, status pages, shutdown and restart.

#![allow(
    clippy::unwrap_used,
    reason = "a fixture that fails is a test that fails"
)]

mod backups;
mod engines;
mod fixture;
mod grpc_limits;
mod joining;
mod lifecycle;
mod reads;
mod replicated;
mod status;
