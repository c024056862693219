//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod clock_jumps;
mod gc_claim;
mod gc_report;
mod gc_worker;
mod lock_resolver;
mod log_advancer;
pub mod metrics;

pub use gc_report::GcReports;
pub use gc_worker::{GcWorker, Schedule, SharedSchedule, reclaim};
pub use lock_resolver::LockResolver;
pub use log_advancer::{LogAdvancer, LogTask};
