//! The memory budget for the entries that the followers of a store have not applied yet.
//!
//! A leader bounds its own entries by its quota of writes in flight, but it does not wait for a
//! slow follower. Beyond the budget, a store takes no further entries, so they stay in the leaders'
//! logs, and it reads committed ones from its own log only a few at a time.
//!
//! The backlog also counts the disk space that the entries have yet to take (`free_space`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::StoreMeta;

const DEFAULT_BUDGET_BYTES: u64 = 256 << 20;

pub(super) struct Backlog {
    budget: AtomicU64,
    totals: Arc<Totals>,
}

/// The sums of all charges.
#[derive(Default)]
struct Totals {
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
}

impl Default for Backlog {
    fn default() -> Self {
        Backlog {
            budget: AtomicU64::new(DEFAULT_BUDGET_BYTES),
            totals: Arc::default(),
        }
    }
}

/// What the unapplied entries of one peer need.
#[derive(Clone, Copy, Default)]
pub(crate) struct BacklogSize {
    pub(crate) memory_bytes: u64,
    /// The space that they will take on the disk, besides what they take already.
    pub(crate) disk_bytes: u64,
}

/// One peer's part of the backlog, which is released on drop.
pub(crate) struct BacklogCharge {
    totals: Arc<Totals>,
    size: BacklogSize,
}

impl BacklogCharge {
    /// Changes each total in one step. Another thread must not see it without this peer's part.
    pub(crate) fn resize(&mut self, size: BacklogSize) {
        let before = std::mem::replace(&mut self.size, size);
        let totals = &self.totals;

        replace_part(&totals.memory_bytes, before.memory_bytes, size.memory_bytes);
        replace_part(&totals.disk_bytes, before.disk_bytes, size.disk_bytes);
    }
}

fn replace_part(total: &AtomicU64, old_part: u64, new_part: u64) {
    // The addition wraps around too, so a negative difference is subtracted.
    let difference = new_part.wrapping_sub(old_part);

    if difference != 0 {
        total.fetch_add(difference, Ordering::Relaxed);
    }
}

impl Drop for BacklogCharge {
    fn drop(&mut self) {
        self.resize(BacklogSize::default());
    }
}

impl StoreMeta {
    /// Sets the memory for the unapplied entries of all followers, in bytes.
    pub fn set_backlog_budget(&self, bytes: u64) {
        self.backlog.budget.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn empty_backlog_charge(&self) -> BacklogCharge {
        BacklogCharge {
            totals: Arc::clone(&self.backlog.totals),
            size: BacklogSize::default(),
        }
    }

    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlog.totals.memory_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn backlog_disk_bytes(&self) -> u64 {
        self.backlog.totals.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that are left of the budget.
    pub(crate) fn backlog_budget_left(&self) -> u64 {
        let budget = self.backlog.budget.load(Ordering::Relaxed);
        budget.saturating_sub(self.backlog_bytes())
    }
}
