//! The quarantine of a peer whose log or data cannot be trusted.
//!
//! 1. The peer ends its lease, steps down, and takes no further part in Raft. It may have forgotten
//!    votes and acknowledged entries, so it cannot be repaired under its peer id.
//! 2. It keeps notifying the other peers. The leader then reports it to PD as down, and its store
//!    reports the region as damaged.
//! 3. PD removes the peer and adds a new one. The removal needs a quorum of the other peers, so the
//!    data stays on disk for as long as it may be the last copy.

use crate::{Config, Event};

/// Empty for a peer that is intact. A quarantine never ends.
#[derive(Default)]
pub(super) struct Quarantine(Option<Box<State>>);

struct State {
    /// The description of the corruption, until `Event::Corrupt` has reported it.
    unreported: Option<String>,
    /// Loading the peer would not find the corruption, and the region state does not record it yet.
    needs_mark: bool,
    /// The peer has committed entries that its leader lacks: see [`crate::old_copy`].
    has_lost_writes: bool,
    ticks: usize,
}

impl Quarantine {
    pub(super) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Returns `false` if the peer is quarantined already. The first description is kept.
    pub(super) fn begin(&mut self, what: String) -> bool {
        if self.is_active() {
            return false;
        }

        self.0 = Some(Box::new(State {
            unreported: Some(what),
            needs_mark: false,
            has_lost_writes: false,
            ticks: 0,
        }));
        true
    }

    fn state(&mut self) -> &mut State {
        self.0.as_mut().expect("the peer is quarantined")
    }

    /// Records that the data differs from that of the other replicas, which a restart would forget.
    pub(super) fn set_diverged(&mut self) {
        self.state().needs_mark = true;
    }

    /// Records that this replica has diverged because the leader lacks its committed entries.
    pub(super) fn set_lost_writes(&mut self) {
        self.set_diverged();
        self.state().has_lost_writes = true;
    }

    pub(super) fn has_lost_writes(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.has_lost_writes)
    }

    /// Returns whether the quarantine has yet to be persisted.
    pub(super) fn needs_mark(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.needs_mark)
    }

    pub(super) fn marked(&mut self) {
        self.state().needs_mark = false;
    }

    /// Logs the corruption and returns its event, once.
    pub(super) fn take_report(&mut self, region_id: u64) -> Option<Event> {
        let what = self.0.as_mut()?.unreported.take()?;

        tracing::error!(
            region_id,
            error = what,
            "region is corrupt and does not serve; PD replaces this replica if the others have a \
             quorum"
        );
        Some(Event::Corrupt {
            region_id,
            what,
            has_lost_writes: self.has_lost_writes(),
        })
    }

    /// Counts a tick. Returns whether the other peers must be notified again.
    pub(super) fn tick(&mut self, config: &Config) -> bool {
        let state = self.state();
        state.ticks += 1;

        state.ticks.is_multiple_of(config.heartbeat_ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_cause_is_reported_once_and_a_later_divergence_is_still_persisted() {
        let mut quarantine = Quarantine::default();
        assert!(quarantine.begin("unreadable log".to_owned()));
        assert!(!quarantine.needs_mark());

        assert!(!quarantine.begin("lost writes".to_owned()));
        quarantine.set_lost_writes();
        assert!(quarantine.needs_mark());

        quarantine.marked();
        assert!(!quarantine.needs_mark() && quarantine.has_lost_writes());

        let report = Event::Corrupt {
            region_id: 9,
            what: "unreadable log".to_owned(),
            has_lost_writes: true,
        };
        assert_eq!(quarantine.take_report(9), Some(report));
        assert_eq!(quarantine.take_report(9), None);
    }
}
