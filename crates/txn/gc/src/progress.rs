//! The progress of the last full pass, persisted in the engine so that a restarted store resumes
//! from it.
//!
//! The record is written and synced after the pass, which also makes the deletions of the pass
//! durable: a crash cannot restore garbage that the record covers. The engine's sequence number
//! shows whether anything was written since. An unreadable record or a missing sequence number only
//! costs an extra pass.

use std::collections::BTreeMap;

use concurrency_manager::SafePoints;
use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

/// The lowest safe points at which a version that a pass kept becomes garbage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NextDue {
    common: Option<u64>,
    /// By the prefix of keyspaces with safe points of their own.
    own: BTreeMap<u32, u64>,
}

impl NextDue {
    /// Records that a version becomes garbage at `ts`, under the safe point of the keyspace
    /// `prefix` or under the common one.
    pub(crate) fn note(&mut self, prefix: Option<u32>, ts: TimeStamp) {
        let ts = ts.into_inner();
        match prefix {
            None => self.common = Some(self.common.map_or(ts, |known| known.min(ts))),
            Some(prefix) => {
                let known = self.own.entry(prefix).or_insert(ts);
                *known = ts.min(*known);
            }
        }
    }

    /// Merges the records of another pass.
    pub(crate) fn merge(&mut self, other: &NextDue) {
        let own = other.own.iter().map(|(prefix, ts)| (Some(*prefix), *ts));
        for (prefix, ts) in other.common.map(|ts| (None, ts)).into_iter().chain(own) {
            self.note(prefix, TimeStamp::from(ts));
        }
    }

    /// Whether something is garbage at these safe points.
    pub(crate) fn is_reached(&self, points: &SafePoints) -> bool {
        let common = points.common().into_inner();
        let own = |(prefix, ts): (&u32, &u64)| {
            let (_, point) = points.of(&prefix.to_be_bytes());
            *ts <= point.into_inner()
        };
        self.common.is_some_and(|ts| ts <= common) || self.own.iter().any(own)
    }

    /// The least of all; the largest timestamp when nothing will ever be garbage.
    pub(crate) fn least(&self) -> TimeStamp {
        let all = self.common.iter().chain(self.own.values());
        all.min()
            .map_or(TimeStamp::max(), |ts| TimeStamp::from(*ts))
    }
}

/// The result of a full pass, as persisted in the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The safe points of the pass.
    pub(crate) collected: SafePoints,
    pub(crate) next_due: NextDue,
    pub(crate) next_expiry: Option<u64>,
    /// Whether the pass has seen every write of the engine.
    pub(crate) is_all: bool,
}

#[derive(Serialize, Deserialize)]
struct Record {
    safe_point: u64,
    /// By the id of the keyspace.
    own_safe_points: BTreeMap<u32, u64>,
    next_due: NextDue,
    next_expiry: Option<u64>,
    /// The sequence number of this record, if the pass has seen all earlier writes.
    last_change: Option<u64>,
}

impl Progress {
    /// Reads the persisted progress from `engine`.
    pub(crate) fn read<E: KvEngine>(engine: &E) -> Option<Progress> {
        let stored = engine.get(Cf::Raft, keys::GC_PROGRESS_KEY).ok()??;
        let record: Record = serde_json::from_slice(&stored).ok()?;
        let own = record.own_safe_points.into_iter();
        let own = own.map(|(id, ts)| (id, TimeStamp::from(ts)));
        Some(Progress {
            collected: SafePoints::new(TimeStamp::from(record.safe_point), own),
            next_due: record.next_due,
            next_expiry: record.next_expiry,
            is_all: record.last_change.is_some() && record.last_change == engine.last_change(),
        })
    }

    /// Persists the progress in `engine`, in one write.
    pub(crate) fn keep<E: KvEngine>(&self, engine: &E) -> engine_traits::Result<()> {
        let own = self.collected.own();
        // A concurrent write gives the record another sequence number than this one.
        let next = engine.last_change().map(|last| last + 1);
        let record = Record {
            safe_point: self.collected.common().into_inner(),
            own_safe_points: own.map(|(id, ts)| (id, ts.into_inner())).collect(),
            next_due: self.next_due.clone(),
            next_expiry: self.next_expiry,
            last_change: next.filter(|_| self.is_all),
        };
        let record = serde_json::to_vec(&record)
            .map_err(|error| engine_traits::Error::InvalidArgument(error.to_string()))?;
        let mut batch = engine.write_batch();
        batch.put(Cf::Raft, keys::GC_PROGRESS_KEY, &record);
        engine.write(batch, &WriteOptions::SYNCED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_keyspace_goes_by_its_own_safe_point() {
        let ts = TimeStamp::new;
        let mut due = NextDue::default();
        assert!(due.least().is_max() && !due.is_reached(&SafePoints::from(ts(u64::MAX - 1))));
        let five = u32::from_be_bytes(*b"x\0\0\x05");
        due.note(Some(five), ts(10));
        let mut other = NextDue::default();
        other.note(None, ts(60));
        other.note(None, ts(50));
        due.merge(&other);
        assert_eq!(due.least(), ts(10));
        for (common, own, reached) in [(49, 9, false), (50, 9, true), (49, 10, true)] {
            let points = SafePoints::new(ts(common), [(5, ts(own))]);
            assert_eq!(due.is_reached(&points), reached, "{common} {own}");
        }
    }
}
