//! Tests with a real TiDB: see the README of the crate.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]
#![allow(clippy::disallowed_methods, reason = "they drive real processes")]

mod cluster;
mod differential;
mod features;
mod grammar;
mod mysql;
mod recording;
mod tap;
mod weights;
