//! Lets a local writer delete a range only if no key was put into it since it has read the range.
//!
//! Ordinary writes take no range latch, so the apply thread can put a key between that read and the
//! range deletion. The deletion would remove a key that its writer has never seen.
//!
//! 1. Every write and every ingest calls [`PutWatches::begin_put`] before it changes the engine.
//!    That marks the watches into whose range it puts.
//! 2. A new [`PutWatch`] waits for the writes that began before it. So a snapshot that is taken
//!    afterwards has every put that has not marked the watch.
//! 3. The deletion is written under a [`PutFence`], which only an unmarked watch grants. Puts into
//!    the range wait for the fence, so they follow the deletion. No other write waits.
//!
//! Steps 1 and 2 block threads, so neither a fence nor a [`PutInFlight`] may be held across an
//! `await`. A writer that also needs a range latch takes that first.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::EngineRange;

/// The put watches of one engine. Clones share them.
#[derive(Clone, Default)]
pub struct PutWatches(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signals the end of a write or of a fence.
    ended: Condvar,
}

#[derive(Default)]
struct State {
    /// Writes and watches share the ids, which thus tell which began first.
    last_id: u64,
    writes_in_flight: Vec<u64>,
    watches: BTreeMap<u64, WatchedRange>,
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn watched(&mut self, watch_id: u64) -> &mut WatchedRange {
        self.watches.get_mut(&watch_id).expect("the watch is open")
    }
}

struct WatchedRange {
    range: EngineRange,
    has_put: bool,
    fence_count: usize,
}

impl PutWatches {
    /// Announces a write, which must end before the result is dropped. `puts_into` returns whether
    /// it may put a key into a range. Blocks while such a range is fenced.
    pub fn begin_put(&self, puts_into: impl Fn(&EngineRange) -> bool) -> PutInFlight<'_> {
        let is_in_the_way =
            |watched: &WatchedRange| watched.fence_count > 0 && puts_into(&watched.range);

        let mut state = self.0.state.lock();
        while state.watches.values().any(is_in_the_way) {
            self.0.ended.wait(&mut state);
        }

        for watched in state.watches.values_mut() {
            watched.has_put = watched.has_put || puts_into(&watched.range);
        }

        let id = state.next_id();
        state.writes_in_flight.push(id);

        PutInFlight { watches: self, id }
    }

    /// Starts to watch `range` in all column families. Blocks until all earlier writes have ended.
    #[must_use]
    pub fn watch(&self, range: EngineRange) -> PutWatch {
        let watched = WatchedRange {
            range,
            has_put: false,
            fence_count: 0,
        };

        let mut state = self.0.state.lock();
        let id = state.next_id();
        state.watches.insert(id, watched);

        while state.writes_in_flight.iter().any(|write_id| *write_id < id) {
            self.0.ended.wait(&mut state);
        }

        PutWatch(Arc::new(OpenWatch {
            watches: self.clone(),
            id,
        }))
    }
}

/// A write that new watches wait for, until this is dropped.
#[must_use = "the write counts as ended when this is dropped"]
pub struct PutInFlight<'a> {
    watches: &'a PutWatches,
    id: u64,
}

impl Drop for PutInFlight<'_> {
    fn drop(&mut self) {
        let shared = &self.watches.0;

        shared
            .state
            .lock()
            .writes_in_flight
            .retain(|write_id| *write_id != self.id);
        shared.ended.notify_all();
    }
}

/// Notices the puts into a range. The watch ends with its last clone.
#[derive(Clone)]
pub struct PutWatch(Arc<OpenWatch>);

struct OpenWatch {
    watches: PutWatches,
    id: u64,
}

impl OpenWatch {
    fn shared(&self) -> &Shared {
        &self.watches.0
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.shared().state.lock().watches.remove(&self.id);
    }
}

impl PutWatch {
    /// Returns whether `key` is in the range.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        let mut state = self.0.shared().state.lock();
        let range = &state.watched(self.0.id).range;

        range.start.as_slice() <= key && key < range.end.as_slice()
    }

    /// Returns whether a put into the range has begun since the watch did.
    #[must_use]
    pub fn has_put(&self) -> bool {
        let mut state = self.0.shared().state.lock();

        state.watched(self.0.id).has_put
    }

    /// Holds back the puts into the range, or returns `None` if one has begun already.
    #[must_use]
    pub fn fence(&self) -> Option<PutFence<'_>> {
        let mut state = self.0.shared().state.lock();

        let watched = state.watched(self.0.id);
        if watched.has_put {
            return None;
        }

        watched.fence_count += 1;
        Some(PutFence(&self.0))
    }
}

/// Keeps puts out of the range of a watch until it is dropped. Its holder may only delete there.
pub struct PutFence<'a>(&'a OpenWatch);

impl Drop for PutFence<'_> {
    fn drop(&mut self) {
        let shared = self.0.shared();

        shared.state.lock().watched(self.0.id).fence_count -= 1;
        shared.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    fn range(start: &str, end: &str) -> EngineRange {
        start.into()..end.into()
    }

    fn begin_put<'a>(watches: &'a PutWatches, key: &str) -> PutInFlight<'a> {
        watches.begin_put(|range| range.contains(&key.as_bytes().to_vec()))
    }

    #[test]
    fn only_a_later_put_into_the_range_denies_the_fence() {
        let watches = PutWatches::default();
        drop(begin_put(&watches, "b"));

        let watch = watches.watch(range("a", "c"));
        drop(begin_put(&watches, "c"));
        assert!(watch.fence().is_some());

        let _unfinished = begin_put(&watches, "b");
        assert!(watch.has_put());
        assert!(watch.fence().is_none());
    }

    #[test]
    fn fence_holds_back_only_the_puts_into_its_range() {
        let watches = PutWatches::default();
        let watch = watches.watch(range("a", "c"));
        let fence = watch.fence().unwrap();
        let (arrived_tx, arrived_rx) = mpsc::channel();

        thread::scope(|scope| {
            scope.spawn(|| {
                drop(watches.begin_put(|_| {
                    arrived_tx.send(()).unwrap();
                    true
                }));
            });
            arrived_rx.recv().unwrap();

            drop(begin_put(&watches, "x"));
            assert!(!watch.has_put());

            drop(fence);
        });

        assert!(watch.has_put());
    }

    #[test]
    fn watch_begins_after_the_writes_in_flight() {
        let watches = PutWatches::default();
        let has_written = AtomicBool::new(false);
        let write = begin_put(&watches, "b");

        thread::scope(|scope| {
            scope.spawn(|| {
                let _watch = watches.watch(range("a", "c"));
                assert!(has_written.load(Ordering::SeqCst));
            });

            // A later write does not wait for the watch, and shows when that has been registered.
            let is_registered = AtomicBool::new(false);
            while !is_registered.load(Ordering::SeqCst) {
                drop(watches.begin_put(|_| {
                    is_registered.store(true, Ordering::SeqCst);
                    false
                }));
                thread::yield_now();
            }

            has_written.store(true, Ordering::SeqCst);
            drop(write);
        });
    }
}
