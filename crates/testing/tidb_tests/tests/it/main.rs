//! Tests with a real TiDB: see the README of the crate.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]
#![allow(clippy::disallowed_methods, reason = "they drive real processes")]

mod blocking;
mod br;
mod checksums;
mod cluster;
mod dataset;
mod differential;
mod dropped_tables;
mod features;
mod function_scripts;
mod gc;
mod grammar;
mod large_statements;
mod mutation;
mod new_pd;
mod recording;
mod replicated;
mod soak;
mod takeover;
mod tap;
mod ticdc;
mod tidb;
mod tpcc;
mod weights;
