//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod digest;
mod error;
mod job;
mod output;
mod part;
mod scan;
mod service;
mod slots;

pub use service::{BackupParts, BackupService};
