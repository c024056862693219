//! The timestamps that this cluster has never allocated, because no PD leader was running.
//!
//! A cluster that returns to a copy of its disks cannot tell that from a restart. But the history
//! that it has abandoned lies within such a pause, and so does every position from there.

use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

/// `MetaStorage.Get` returns the pauses for this key. It is not in the etcd store, whose revision
/// must not change with each election.
pub const KEY: &[u8] = b"/tikv-server/tso-pauses";

/// The oldest pauses are forgotten beyond this number.
const PAUSES_MAX: usize = 256;

/// The timestamps between two runs of the TSO, without the ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Pause {
    after: u64,
    before: u64,
}

/// The latest pauses, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TsoPauses(Vec<Pause>);

impl TsoPauses {
    /// Returns `None` for other bytes than those of [`encode`](Self::encode).
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<TsoPauses> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the pauses as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has no map")
    }

    /// Adds the latest pause.
    pub fn push(&mut self, after: u64, before: u64) {
        if self.0.len() >= PAUSES_MAX {
            self.0.remove(0);
        }
        self.0.push(Pause { after, before });
    }

    /// Returns one pause over the whole past, for a PD that may have lost any record of it.
    #[must_use]
    pub fn all_before(ts: u64) -> TsoPauses {
        TsoPauses(vec![Pause {
            after: 0,
            before: ts,
        }])
    }

    /// Returns whether a store that has seen the TSO at this time proves PD's data an old copy.
    #[must_use]
    pub fn is_forgotten(&self, physical_ms: u64) -> bool {
        // A store rounds up, at most to the bound of the earlier run. A forgotten run may have
        // stood still in the millisecond after it.
        let contains = |pause: &Pause| {
            let first_ms = TimeStamp::new(pause.after).physical() + 1;
            (first_ms..TimeStamp::new(pause.before).physical()).contains(&physical_ms)
        };

        // A recovered PD knows of its loss already.
        self.0.iter().filter(|pause| pause.after > 0).any(contains)
    }

    /// If `position` comes from another history, returns the timestamp at which this one went on.
    #[must_use]
    pub fn end_of_foreign(&self, position: TimeStamp) -> Option<TimeStamp> {
        let position = position.into_inner();
        let mut pauses = self.0.iter();
        let pause = pauses.find(|pause| pause.after < position && position < pause.before)?;
        Some(pause.before.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_from_either_side_of_a_restart_proves_no_old_copy() {
        let mut pauses = TsoPauses::default();
        pauses.push(
            TimeStamp::compose(10, 0).into_inner(),
            TimeStamp::compose(15, 7).into_inner(),
        );

        let forgotten = (0..20).filter(|physical_ms| pauses.is_forgotten(*physical_ms));
        assert_eq!(Vec::from_iter(forgotten), [11, 12, 13, 14]);
    }

    /// A tool may save a time of day as its position.
    #[test]
    fn every_timestamp_within_a_pause_is_foreign() {
        let at = |millis| TimeStamp::compose(millis, 0);
        let mut pauses = TsoPauses::default();
        pauses.push(at(10).into_inner(), at(20).into_inner());

        for position in [at(15).prev(), at(15), at(15).next()] {
            assert_eq!(pauses.end_of_foreign(position), Some(at(20)));
        }
        for position in [at(10), at(20)] {
            assert_eq!(pauses.end_of_foreign(position), None);
        }
    }
}
