//! Integration tests of PD: real gRPC on loopback, with metadata on an engine that can simulate
//! crashes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[macro_use]
mod macros;

mod bad_input;
mod client;
mod configuration;
mod corrupt_documents;
mod coverage;
mod edges;
mod etcd;
mod http;
mod keyspace_ids;
mod many_regions;
mod memory;
mod port;
mod rpc;
mod scheduling;
mod streams;
mod world;
