//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

mod analyze;
mod batch;
mod checksum;
mod dag;
mod job;
mod operators;
mod scan;
mod wire;

pub use job::{ANALYZE, CHECKSUM, DAG, Job, JobOptions, Output, Progress, ScanPlan};
pub use sql_types::{Error, Result};
