//! The memory budget for the entries that the followers of a store have not applied yet.
//!
//! A leader bounds its own entries by its quota of writes in flight, but it does not wait for a
//! slow follower. Beyond the budget, a store takes no further entries, so they stay in the leaders'
//! logs, and it reads committed ones from its own log only a few at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::StoreMeta;

const DEFAULT_BUDGET_BYTES: u64 = 256 << 20;

pub(super) struct Backlog {
    budget: AtomicU64,
    /// The sum of all charges.
    bytes: Arc<AtomicU64>,
}

impl Default for Backlog {
    fn default() -> Self {
        Backlog {
            budget: AtomicU64::new(DEFAULT_BUDGET_BYTES),
            bytes: Arc::default(),
        }
    }
}

/// One peer's part of the backlog, which is released on drop.
pub(crate) struct BacklogCharge {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for BacklogCharge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl StoreMeta {
    /// Sets the memory for the unapplied entries of all followers, in bytes.
    #[doc(hidden)]
    pub fn set_backlog_budget(&self, bytes: u64) {
        self.backlog.budget.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn charge_backlog(&self, bytes: u64) -> BacklogCharge {
        let total = Arc::clone(&self.backlog.bytes);
        total.fetch_add(bytes, Ordering::Relaxed);

        BacklogCharge { total, bytes }
    }

    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlog.bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that are left of the budget.
    pub(crate) fn backlog_budget_left(&self) -> u64 {
        let budget = self.backlog.budget.load(Ordering::Relaxed);
        budget.saturating_sub(self.backlog_bytes())
    }
}
