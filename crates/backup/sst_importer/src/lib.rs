//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod apply;
mod delete_markers;
mod download;
mod duplicates;
mod error;
mod importer;
mod rewrite;
mod service;
mod sst_builder;
mod txn_entries;
mod write;

pub use importer::{Importer, ImporterParts, IngestGuard};
