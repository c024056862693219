//! An empty library: only the manifest of this crate matters.
#![doc = include_str!("../README.md")]
