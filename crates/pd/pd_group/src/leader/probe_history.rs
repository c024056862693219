//! Remembers whose health has changed between the leader's recent probes. No IO.
//!
//! On overloaded servers each member misses a probe now and then. One probe therefore says little
//! about which member is better off.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;

/// A member is unsteady for this long after its health has changed.
const UNSTEADY_PERIOD: Duration = Duration::from_secs(10);

/// The results of the probes of one leader.
#[derive(Default)]
pub(super) struct ProbeHistory {
    /// By member id. A member that joins is recorded once it is healthy: catching up is no fault.
    members: BTreeMap<u64, LastProbe>,
}

struct LastProbe {
    was_healthy: bool,
    changed_at: Option<Instant>,
}

impl LastProbe {
    const HEALTHY: LastProbe = LastProbe {
        was_healthy: true,
        changed_at: None,
    };
}

impl ProbeHistory {
    /// Starts with these members as healthy, so that a new leader's first probe is not final.
    pub(super) fn new(member_ids: &[u64]) -> Self {
        let members = member_ids.iter().map(|id| (*id, LastProbe::HEALTHY));

        ProbeHistory {
            members: members.collect(),
        }
    }

    /// Records the result of a member's probe.
    pub(super) fn record(&mut self, member_id: u64, is_healthy: bool, now: Instant) {
        if is_healthy {
            self.members.entry(member_id).or_insert(LastProbe::HEALTHY);
        }

        if let Some(last) = self.members.get_mut(&member_id)
            && last.was_healthy != is_healthy
        {
            last.was_healthy = is_healthy;
            last.changed_at = Some(now);
        }
    }

    /// Returns whether a member has lately both passed and failed a probe.
    pub(super) fn is_unsteady(&self, member_id: u64, now: Instant) -> bool {
        self.members
            .get(&member_id)
            .and_then(|last| last.changed_at)
            .is_some_and(|changed_at| now < changed_at + UNSTEADY_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;

    #[test]
    fn member_is_unsteady_for_a_while_after_each_change() {
        let mut history = ProbeHistory::new(&[1]);
        let mut now = Stepper::new(1).clock().now();

        for is_healthy in [false, true] {
            history.record(1, is_healthy, now);
            assert!(history.is_unsteady(1, now));

            let later = now + UNSTEADY_PERIOD;
            history.record(1, is_healthy, later);
            assert!(!history.is_unsteady(1, later));

            now = later;
        }
    }

    #[test]
    fn new_member_that_has_caught_up_is_steady() {
        let mut history = ProbeHistory::new(&[1]);
        let now = Stepper::new(1).clock().now();

        history.record(2, false, now);
        history.record(2, true, now);
        assert!(!history.is_unsteady(2, now));
    }
}
