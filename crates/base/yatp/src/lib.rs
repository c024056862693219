//! Crate root: task priorities and options. The pool must never know what its tasks do.
#![doc = include_str!("../README.md")]

mod accounts;
mod lanes;
mod mean_time;
mod parking;
mod pool;
mod stepped;
mod unstarted;
mod workers;

pub use accounts::LEVEL_BOUNDS;
pub use mean_time::MeanTime;
pub use pool::{Builder, Error, Pool, PoolClosed, Result};

/// The priority of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
// Declared in scheduling order, which indexes the counters.
pub enum Priority {
    /// Runs before all other tasks, regardless of its running time.
    High,
    /// Scheduled by level: tasks with less running time go first.
    #[default]
    Normal,
    /// Runs when no other task is ready, and occasionally otherwise to avoid starvation.
    Low,
}

/// Scheduling options of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskOptions {
    /// Tasks with the same id share one account of running time, so that a large request cannot
    /// hide in many small tasks. With 0 the task has its own account.
    pub task_id: u64,
    /// The priority of the task.
    pub priority: Priority,
    /// Whether the task is known to run long. Such a task starts at the second level, behind short
    /// tasks, so the first polls of other long tasks do not overtake it.
    pub is_long: bool,
}
