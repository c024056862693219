//! The timestamp oracle of a database, and its GC safe point.
//!
//! 1. As in PD, every timestamp is below a limit that is synced first. After a restart the oracle
//!    continues above that limit, so a clock that has gone back hides no commit.
//! 2. Only a commit moves the timestamps up to the clock. A snapshot takes the next logical
//!    timestamp, so that reads need no sync and go on while the disk is full.
//! 3. A snapshot is registered under the same lock that allocates its timestamp. The safe point is
//!    the oldest registered timestamp, so GC never passes a reader, however long it runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine_traits::KvEngine;
use parking_lot::Mutex;
use runtime::Clock;
use txn_types::TimeStamp;

use crate::Result;
use crate::failure::Failure;
use crate::records::Record;

/// How far a new limit is ahead of the clock.
const WINDOW_MS: u64 = 3_000;
/// The room that a commit leaves below the limit: 26 million logical timestamps for snapshots.
const RESERVE_MS: u64 = 100;

type SaveLimit = Box<dyn Fn(TimeStamp) -> Result<()> + Send>;

pub(crate) struct Oracle {
    clock: Clock,
    state: Mutex<State>,
    /// Has a lock of its own, so that snapshots do not wait for the sync.
    save_limit: Mutex<SaveLimit>,
}

struct State {
    last: TimeStamp,
    saved_limit: TimeStamp,
    snapshots: BTreeSet<TimeStamp>,
}

impl Oracle {
    pub(crate) fn open(
        engine: impl KvEngine,
        clock: Clock,
        failure: Failure,
    ) -> Result<Arc<Oracle>> {
        let saved_limit = TimeStamp::new(Record::TimestampLimit.read(&engine)?.unwrap_or(0));
        let save_limit = move |limit: TimeStamp| {
            Record::TimestampLimit.write(&engine, limit.into_inner(), &failure)
        };

        let oracle = Oracle {
            clock,
            state: Mutex::new(State {
                last: saved_limit,
                saved_limit,
                snapshots: BTreeSet::new(),
            }),
            save_limit: Mutex::new(Box::new(save_limit)),
        };

        // This saves a limit with room for snapshots.
        oracle.commit_timestamp()?;
        Ok(Arc::new(oracle))
    }

    /// Allocates the timestamp of a snapshot.
    pub(crate) fn pin(self: &Arc<Oracle>) -> Result<PinnedTimestamp> {
        loop {
            let mut state = self.state.lock();
            let ts = state.last.next();

            if ts < state.saved_limit {
                state.last = ts;
                state.snapshots.insert(ts);

                let oracle = self.clone();
                return Ok(PinnedTimestamp { oracle, ts });
            }

            drop(state);
            self.raise_limit_for(ts)?;
        }
    }

    /// Allocates a timestamp at or after the time of the call. It may block for a sync.
    pub(crate) fn commit_timestamp(&self) -> Result<TimeStamp> {
        let now = TimeStamp::compose(self.clock.unix_millis(), 0);

        loop {
            let mut state = self.state.lock();
            let ts = state.last.next().max(now);

            if state.has_reserve_above(ts) {
                state.last = ts;
                return Ok(ts);
            }

            drop(state);
            self.raise_limit_for(ts)?;
        }
    }

    /// Returns a timestamp below which no snapshot reads, now or later.
    pub(crate) fn safe_point(&self) -> TimeStamp {
        let state = self.state.lock();
        state.snapshots.first().copied().unwrap_or(state.last)
    }

    fn raise_limit_for(&self, ts: TimeStamp) -> Result<()> {
        let save_limit = self.save_limit.lock();
        if self.state.lock().has_reserve_above(ts) {
            return Ok(());
        }

        // Counted from `ts`, the window would move the timestamps 3 s ahead with each restart.
        let window_end_ms = self.clock.unix_millis() + WINDOW_MS;
        let limit_ms = window_end_ms.max(ts.physical() + RESERVE_MS);
        let limit = TimeStamp::compose(limit_ms, 0);

        save_limit(limit)?;
        self.state.lock().saved_limit = limit;
        Ok(())
    }
}

impl State {
    fn has_reserve_above(&self, ts: TimeStamp) -> bool {
        ts.physical() + RESERVE_MS <= self.saved_limit.physical()
    }
}

/// The timestamp of a snapshot. The safe point stays at or below it until it is dropped.
pub(crate) struct PinnedTimestamp {
    oracle: Arc<Oracle>,
    ts: TimeStamp,
}

impl PinnedTimestamp {
    pub(crate) fn get(&self) -> TimeStamp {
        self.ts
    }
}

impl Drop for PinnedTimestamp {
    fn drop(&mut self) {
        self.oracle.state.lock().snapshots.remove(&self.ts);
    }
}
