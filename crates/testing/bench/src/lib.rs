//! Crate root: the modules and what the binary and the tests use. It holds no logic of its own.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "benchmarks use real time and real threads; nothing here runs in a simulation"
)]

pub mod careless;
mod client;
pub mod growth;
mod interrupt;
mod lab;
mod load;
mod procfs;
mod progress;
mod random;
mod report;
mod sample;
mod scenario;
mod sequential;
mod target;
mod window;

pub use interrupt::kill_children_on_signal;
pub use lab::{Lab, Settings};
pub use progress::Progress;
pub use report::{Amendment, Machine, Report, Saved, table};
pub use sample::{Percentiles, Sample};
pub use scenario::{Line, Run, SCENARIOS, Scenario, Target, Verdict, run_scenario};
pub use window::Timing;
