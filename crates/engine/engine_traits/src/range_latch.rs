//! Range latches, which order the writers that change a store's data outside the Raft log.
//!
//! There are two kinds of such writers (ADR 0017):
//!
//! - A *replacement* deletes or ingests a range wholesale. It holds a [`RangeLatch`] from its first
//!   write to its last, so overlapping replacements run one after the other.
//! - A *collector* reads keys, and later deletes those that it found obsolete. It opens a
//!   [`ReplacementWatch`] before it reads. When it writes, it latches its range, and leaves out the
//!   keys that a replacement has touched in between.
//!
//! A collector never waits, and a replacement waits for at most one write of a collector.
//!
//! A latch blocks threads, so it must not be held across an `await`. Its holder may latch parts of
//! its ranges again, as the engine does for every range deletion. Latching any other range while
//! holding a latch could deadlock.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex};

use crate::{EngineRange, PutWatches, overlap};

/// The number of ranges at which a watch merges them into one, to bound its memory.
const WATCHED_RANGES_MAX: usize = 1024;

/// The range latches of one engine. Clones share them.
#[derive(Clone, Default)]
pub struct RangeLatches(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    released: Condvar,
    put_watches: PutWatches,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// The latches that are held, by id.
    holders: BTreeMap<u64, Holder>,
    /// The replacements that each open watch has not reported yet, by id.
    watches: BTreeMap<u64, ReplacedRanges>,
}

struct Holder {
    writer: Writer,
    thread: ThreadId,
    ranges: Vec<EngineRange>,
}

#[derive(PartialEq, Eq)]
enum Writer {
    Replacement,
    Collector,
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn is_held_by_another_thread(&self, range: &EngineRange) -> bool {
        let this_thread = thread::current().id();
        self.holders
            .values()
            .filter(|holder| holder.thread != this_thread)
            .flat_map(|holder| &holder.ranges)
            .any(|held| overlap(held, range))
    }

    /// Returns what a watch has recorded, and restarts it with the replacements still in progress.
    fn restart_watch(&mut self, watch_id: u64) -> ReplacedRanges {
        let mut in_progress = ReplacedRanges::default();
        for holder in self.holders.values() {
            if holder.writer == Writer::Replacement {
                in_progress.extend(&holder.ranges);
            }
        }

        let recorded = self.watches.insert(watch_id, in_progress);
        recorded.unwrap_or_default()
    }
}

impl RangeLatches {
    /// Latches `ranges` in all column families for a replacement. Blocks while another thread holds
    /// a latch on any part of them.
    pub fn latch(&self, ranges: &[EngineRange]) -> RangeLatch {
        let mut state = self.0.state.lock();
        while ranges
            .iter()
            .any(|range| state.is_held_by_another_thread(range))
        {
            self.0.released.wait(&mut state);
        }

        for replaced in state.watches.values_mut() {
            replaced.extend(ranges);
        }
        self.add_holder(&mut state, Writer::Replacement, ranges.to_vec())
    }

    /// Starts to record replacements, beginning with those in progress.
    pub fn watch(&self) -> ReplacementWatch {
        let mut state = self.0.state.lock();
        let id = state.next_id();
        state.restart_watch(id);

        ReplacementWatch {
            latches: self.clone(),
            id,
        }
    }

    /// Returns the watches that order a replacement with the ordinary writes, which take no latch.
    /// The engine announces its batches there itself. The caller announces an ingest.
    #[must_use]
    pub fn put_watches(&self) -> &PutWatches {
        &self.0.put_watches
    }

    fn add_holder(
        &self,
        state: &mut State,
        writer: Writer,
        ranges: Vec<EngineRange>,
    ) -> RangeLatch {
        let id = state.next_id();
        let holder = Holder {
            writer,
            thread: thread::current().id(),
            ranges,
        };
        state.holders.insert(id, holder);

        RangeLatch {
            latches: self.clone(),
            id,
            not_send: PhantomData,
        }
    }
}

/// Keeps other threads from replacing some ranges until it is dropped.
#[must_use = "the ranges are released when the latch is dropped"]
pub struct RangeLatch {
    latches: RangeLatches,
    id: u64,
    /// Makes the compiler reject a spawned task that holds the latch across an `await`.
    not_send: PhantomData<*const ()>,
}

impl Drop for RangeLatch {
    fn drop(&mut self) {
        let shared = &self.latches.0;
        shared.state.lock().holders.remove(&self.id);
        shared.released.notify_all();
    }
}

/// Tells a collector which of its reads a replacement has outdated.
pub struct ReplacementWatch {
    latches: RangeLatches,
    id: u64,
}

impl ReplacementWatch {
    /// Returns the ranges that a replacement has held at any time since the last call.
    pub fn take_replaced(&mut self) -> ReplacedRanges {
        self.latches.0.state.lock().restart_watch(self.id)
    }

    /// Latches `range` for one write without waiting, and calls
    /// [`take_replaced`](Self::take_replaced). The caller must not write to the returned ranges.
    pub fn latch(&mut self, range: EngineRange) -> (RangeLatch, ReplacedRanges) {
        let mut state = self.latches.0.state.lock();
        let replaced = state.restart_watch(self.id);
        let latch = self
            .latches
            .add_holder(&mut state, Writer::Collector, vec![range]);
        (latch, replaced)
    }
}

impl Drop for ReplacementWatch {
    fn drop(&mut self) {
        self.latches.0.state.lock().watches.remove(&self.id);
    }
}

/// Ranges whose data may have been replaced.
#[derive(Default)]
pub struct ReplacedRanges(Vec<EngineRange>);

impl ReplacedRanges {
    /// Returns whether any key of `range` may have been replaced.
    pub fn overlaps(&self, range: &EngineRange) -> bool {
        self.0.iter().any(|replaced| overlap(replaced, range))
    }

    /// Returns whether nothing was replaced.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn extend(&mut self, ranges: &[EngineRange]) {
        self.0.extend_from_slice(ranges);

        if self.0.len() > WATCHED_RANGES_MAX {
            let all = self.0.drain(..);
            let hull = all.reduce(|hull, next| hull.start.min(next.start)..hull.end.max(next.end));
            self.0.extend(hull);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn range(start: &str, end: &str) -> EngineRange {
        start.into()..end.into()
    }

    #[test]
    fn watch_reports_a_replacement_until_it_has_ended() {
        let latches = RangeLatches::default();
        drop(latches.latch(&[range("a", "b")]));
        let restore = latches.latch(&[range("b", "c")]);
        let mut watch = latches.watch();

        let replaced = watch.take_replaced();
        assert!(replaced.overlaps(&range("b", "c")));
        assert!(!replaced.overlaps(&range("a", "b")));

        drop(restore);
        assert!(watch.take_replaced().overlaps(&range("b", "c")));
        assert!(watch.take_replaced().is_empty());
    }

    #[test]
    fn full_watch_still_covers_every_replacement() {
        let latches = RangeLatches::default();
        let mut watch = latches.watch();

        drop(latches.latch(&[range("a", "b")]));
        for _ in 0..WATCHED_RANGES_MAX {
            drop(latches.latch(&[range("x", "y")]));
        }

        assert_eq!(watch.take_replaced().0, [range("a", "y")]);
    }

    #[test]
    fn overlapping_writers_exclude_each_other() {
        let latches = RangeLatches::default();
        let is_writing = AtomicBool::new(false);
        let write = || {
            assert!(!is_writing.swap(true, Ordering::SeqCst));
            thread::yield_now();
            is_writing.store(false, Ordering::SeqCst);
        };
        let replace = || {
            for _ in 0..200 {
                let _latch = latches.latch(&[range("a", "c")]);
                let _nested = latches.latch(&[range("b", "c")]);
                write();
            }
        };

        thread::scope(|scope| {
            scope.spawn(replace);
            scope.spawn(replace);

            let mut watch = latches.watch();
            for _ in 0..200 {
                let (_latch, replaced) = watch.latch(range("b", "d"));
                if replaced.is_empty() {
                    write();
                }
            }
        });
    }
}
