//! An empty program: only the manifest of this crate matters.
#![doc = include_str!("../README.md")]

fn main() {}
