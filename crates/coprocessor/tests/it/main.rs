//! Tests of whole requests.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod bad_plans;
mod replay;

use coprocessor::{Job, JobOptions, Result};
use runtime::{Rng, Stepper};

fn job(kind: i64, plan: &[u8], paging_size: u64) -> Result<Job> {
    let (clock, rng) = (Stepper::new(0).runtime().clock, Rng::from_seed(0));
    let options = JobOptions {
        paging_size,
        is_streamed: false,
        key_prefix_bytes: 0,
        memory_max: 8 << 20,
        clock,
        rng,
    };
    Job::new(kind, &plan.to_vec().into(), options)
}
