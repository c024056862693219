//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

mod analyze;
mod batch;
mod checksum;
mod dag;
mod job;
mod operators;
mod scan;
mod task;
mod wire;

pub use job::turns::TurnEnd;
pub use job::{
    ANALYZE, CHECKSUM, DAG, Job, JobOptions, Output, PLAN_EXPANSION_MAX, Progress,
    QUICK_PLAN_BYTES_MAX, ScanPlan,
};
