//! Deduplicates the log messages about rejected operator steps.
//!
//! PD repeats an operator step every 2 s until the region changes. The reason for the rejection is
//! the same each time, so it is logged once.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The reason for the last rejected operator step of each region.
#[derive(Default)]
pub(crate) struct RejectedSteps(Mutex<BTreeMap<u64, String>>);

impl RejectedSteps {
    /// Records `reason`, and returns whether it differs from the region's previous one.
    pub(crate) fn is_new_reason(&self, region_id: u64, reason: &str) -> bool {
        let mut reasons = self.0.lock();
        if reasons.get(&region_id).is_some_and(|last| last == reason) {
            return false;
        }
        reasons.insert(region_id, reason.to_owned());
        true
    }

    /// Clears the reason, after a step succeeded or the leader moved to another store.
    pub(crate) fn forget(&self, region_id: u64) {
        self.0.lock().remove(&region_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_logged_again_after_a_change() {
        let rejected = RejectedSteps::default();
        assert!(rejected.is_new_reason(2, "peer 12 may be gone"));
        assert!(!rejected.is_new_reason(2, "peer 12 may be gone"));
        assert!(rejected.is_new_reason(3, "peer 12 may be gone"));
        assert!(rejected.is_new_reason(2, "a conf change is pending"));
        assert!(rejected.is_new_reason(2, "peer 12 may be gone"));
        rejected.forget(2);
        assert!(rejected.is_new_reason(2, "peer 12 may be gone"));
    }
}
