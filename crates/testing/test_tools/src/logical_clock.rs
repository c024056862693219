//! A logical clock that orders client events. Real clocks are too coarse for that.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the events of the clients that share it.
#[derive(Debug, Default)]
pub struct LogicalClock(AtomicU64);

impl LogicalClock {
    /// Returns the time of an event, which is above that of all earlier ones.
    pub fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst) + 1
    }
}
