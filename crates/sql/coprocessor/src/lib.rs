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

pub use job::{ANALYZE, CHECKSUM, DAG, Job, JobOptions, Output, Progress, ScanPlan};
pub use sql_types::{Error, Result};

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use sql_types::internal::Pace;

    pub use crate::job::turns::{TurnEnd, end_input, run_turn};
    pub use crate::job::{PLAN_EXPANSION_MAX, QUICK_PLAN_BYTES_MAX};
}
