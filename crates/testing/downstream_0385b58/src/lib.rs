//! A program that embeds a node, written for the release `0385b58`. Never edit this crate.
//!
//! No literal has `..` and no match has `_`, so a new field or variant fails the build.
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
