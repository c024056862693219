//! Tests of the scheduler on a cluster's metadata, in virtual time and without sockets.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod corrupt_documents;
mod leader_schedulers;
mod released_documents;
mod rule_edits;
mod world;
