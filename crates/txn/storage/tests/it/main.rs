//! Integration tests of the storage layer, through its public interface only.

#![allow(clippy::unwrap_used, reason = "test code")]

mod admission;
mod async_commit;
mod delete_range;
mod flashback;
mod flow_control;
mod get_runs;
mod golden;
mod harness;
mod history;
mod inline;
mod key_kinds;
mod limits;
mod lock_wait;
mod max_ts;
mod model;
mod raw_cas;
mod raw_model;
mod regions;
mod scheduler;
mod slow_detector;
mod threads;
