//! Tests of the transport over real gRPC, without regions.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broken_connection;
mod busy_thread;
mod fixture;
mod links;
mod loopback;
mod messages;
mod resumed;
mod sender;
mod snapshot;
mod unserved;
