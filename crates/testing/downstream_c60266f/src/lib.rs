//! A program that embeds a node, written for the release `c60266f`. Never edit this crate.
//!
//! Some types gained a field or a variant between this release and `0385b58`. A literal of such a
//! type ends in `..Default::default()`, and a match in `_`. All others are exhaustive.
#![doc = include_str!("../README.md")]

pub mod config;
pub mod engines;
pub mod errors;

use std::path::PathBuf;
use std::sync::Arc;

use server::{Node, NodeBuilder};

/// Starts a node with its data in `data_dir`.
pub fn start(data_dir: PathBuf) -> server::Result<Node> {
    NodeBuilder::new(config::node(data_dir))
        .heap_profiler(Arc::new(engines::NoHeapProfiler))
        .start()
}
