//! Remembers the spans of the write column family in which a scan has found only deleted keys, so
//! that later scans seek past them.
//!
//! A span states: *in the snapshot with this sequence number, no key of the span has a value at
//! this timestamp, nor a record above it.* A scan may skip it if neither its snapshot nor its
//! timestamp is older. That is safe because:
//!
//! 1. With no record above the span's timestamp, a read at any later one has the same result.
//! 2. A write cuts its keys out of all spans *before* it becomes visible. A scan looks for spans
//!    *after* it has taken its snapshot. So a span that it finds is unchanged in that snapshot.
//! 3. A scan that reports a span may have missed writes. So the engine keeps the keys of the writes
//!    in flight and of the recent ones, and cuts those out too. If it no longer has all writes
//!    since the scan's snapshot, it ignores the report.
//! 4. An ingest or a deletion of files removes all spans. It may take no sequence number, so only
//!    snapshots after the next write can report new ones.
//! 5. A compaction filter passes none of this. It removes only records that no read returns.
//!
//! All of it happens below regions and Raft. So no split, leader change, Raft snapshot or flashback
//! needs a rule of its own. Locks are in another column family, which every scan still reads.

mod changes;
mod span_map;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;

pub use self::changes::BatchChanges;
use self::changes::ChangeLog;
use self::span_map::{Since, SpanMap};
use crate::EngineRange;

/// The empty spans of one engine. They are in memory only.
#[derive(Default)]
pub struct EmptySpans {
    state: RwLock<State>,
    /// Spares the scans the lock until the first span is reported.
    is_used: AtomicBool,
}

#[derive(Default)]
struct State {
    spans: SpanMap,
    log: ChangeLog,
}

impl EmptySpans {
    /// Runs `write`, which changes `keys` if it succeeds. `sequence` returns the engine's latest
    /// sequence number.
    pub fn track_write<T>(
        &self,
        keys: BatchChanges,
        write: impl FnOnce() -> T,
        sequence: impl FnOnce() -> u64,
    ) -> T {
        if keys.is_empty() {
            return write();
        }

        let write_id = {
            let mut state = self.state.write();
            state.spans.cut(keys.ranges());
            state.log.begin_write(keys)
        };

        let outcome = write();

        let sequence = sequence();
        self.state.write().log.end_write(write_id, sequence);
        outcome
    }

    /// Runs `change`, which adds or deletes files of the write column family.
    pub fn track_files<T>(&self, change: impl FnOnce() -> T, sequence: impl FnOnce() -> u64) -> T {
        {
            let mut state = self.state.write();
            state.spans = SpanMap::default();
            state.log.begin_file_change();
        }

        let outcome = change();

        let sequence = sequence();
        self.state.write().log.end_file_change(sequence);
        outcome
    }

    /// Returns them as the snapshot with this sequence number may use them.
    #[must_use]
    pub fn at(&self, sequence: u64) -> SnapshotSpans<'_> {
        SnapshotSpans {
            all: self,
            sequence,
        }
    }
}

/// The end of a range at which a scan begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanFrom {
    /// The lowest key.
    Start,
    /// The highest key.
    End,
}

/// The access of one snapshot to the [`EmptySpans`] of its engine.
#[derive(Clone, Copy)]
pub struct SnapshotSpans<'a> {
    all: &'a EmptySpans,
    sequence: u64,
}

impl SnapshotSpans<'_> {
    fn since(self, ts: u64) -> Since {
        Since {
            sequence: self.sequence,
            ts,
        }
    }

    /// Returns whether [`find`](Self::find) can return anything.
    #[must_use]
    pub fn is_used(self) -> bool {
        self.all.is_used.load(Ordering::Relaxed)
    }

    /// Returns the first few spans that a scan of `range` at `ts` may skip, in ascending order.
    /// They may reach beyond `range`, which is not empty.
    #[must_use]
    pub fn find(self, range: Range<&[u8]>, ts: u64, from: ScanFrom) -> Vec<EngineRange> {
        let state = self.all.state.read();
        state.spans.find(range, self.since(ts), from)
    }

    /// Reports that no key in `range` has a value at `ts`, nor a record above it. The scan has
    /// passed `cost` entries or keys to find that out.
    pub fn report(self, range: Range<&[u8]>, ts: u64, cost: u64) {
        let mut state = self.all.state.write();
        let State { spans, log } = &mut *state;

        let Some(missed) = log.changes_since(self.sequence) else {
            return;
        };

        spans.add(range, self.since(ts), cost, missed);
        self.all.is_used.store(true, Ordering::Relaxed);
    }
}
