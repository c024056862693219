//! The safe timestamps of a store's replicas.
//!
//! A *mark* says that a replica may serve reads up to a timestamp once it has applied an index. It
//! holds for one epoch version only, because a merge adds keys that it does not cover. The newest
//! mark of a region takes its timestamp from the stream of the leader's store, so an idle region
//! advances without any work of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fail::fail_point;
use kvproto::kvrpcpb::LeaderInfo;
use parking_lot::{Mutex, RwLock};

use super::update::{Entry, Update};
use crate::regions::{RegionView, Regions};

/// A replica that lags further behind skips some marks, which only delays its safe timestamp.
const MARKS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    version: u64,
    index: u64,
    ts: u64,
}

#[derive(Default)]
struct Marks {
    /// The region's entry in a stream, and the timestamp of that stream.
    current: Option<(Entry, Arc<AtomicU64>)>,
    /// The earlier marks, oldest first.
    earlier: Vec<Mark>,
}

impl Marks {
    fn newest(&self) -> Option<Mark> {
        let (entry, ts) = self.current.as_ref()?;
        Some(Mark {
            version: entry.version,
            index: entry.index,
            ts: ts
                .load(Ordering::Relaxed)
                .min(entry.limit.unwrap_or(u64::MAX)),
        })
    }

    fn safe_ts(&self, version: u64, applied: u64) -> u64 {
        let is_reached = |mark: &Mark| {
            fail_point!("raftkv_safe_ts_ahead_of_apply", |_| true);
            mark.version == version && mark.index <= applied
        };
        let marks = self.earlier.iter().copied().chain(self.newest());
        marks.filter(is_reached).map(|it| it.ts).max().unwrap_or(0)
    }

    /// Adds a mark, and keeps only the best of those that the replica has reached.
    fn push(&mut self, mark: Mark, replica: Option<(u64, u64)>) {
        self.earlier.push(mark);
        if let Some((version, applied)) = replica {
            let reached = self.earlier.extract_if(.., |it| it.index <= applied);
            let best = reached
                .filter(|it| it.version == version)
                .max_by_key(|it| it.ts);
            self.earlier.splice(..0, best);
        }
        if self.earlier.len() > MARKS_MAX {
            self.earlier.remove(MARKS_MAX / 2);
        }
    }
}

struct Stream {
    id: u64,
    next_sequence: u64,
    /// Changes only while the table is locked for writing.
    ts: Arc<AtomicU64>,
}

#[derive(Default)]
struct Table {
    /// Ordered, because passes over all regions look them up in that order.
    regions: BTreeMap<u64, Marks>,
    /// The incoming streams, by the store that sends them.
    streams: BTreeMap<u64, Stream>,
}

/// The marks of all regions. A region's entry may arrive before its replica exists.
#[derive(Default)]
pub(crate) struct SafeTsTable {
    table: RwLock<Table>,
    /// The stores that have asked this one for a new stream.
    broken: Mutex<BTreeSet<u64>>,
}

/// Returns the epoch version and the applied index of a replica that has its data.
fn position(view: &RegionView) -> Option<(u64, u64)> {
    Some((view.stamp().version, view.applied.get()?))
}

impl Table {
    fn safe_ts(&self, view: &RegionView) -> u64 {
        let marks = self.regions.get(&view.region_id);
        let found = marks.zip(position(view)).filter(|_| view.is_serving());
        found.map_or(0, |(marks, (version, applied))| {
            marks.safe_ts(version, applied)
        })
    }
}

impl SafeTsTable {
    /// Returns the safe timestamp of a replica, or 0 if it has none.
    pub(crate) fn of(&self, view: &RegionView) -> u64 {
        self.table.read().safe_ts(view)
    }

    pub(super) fn min_of<'a>(&self, views: impl Iterator<Item = &'a RegionView>) -> u64 {
        let table = self.table.read();
        let all = views.map(|view| table.safe_ts(view));
        all.filter(|ts| *ts != 0).min().unwrap_or(0)
    }

    /// Applies an update from a store. Returns `false` if an earlier one is missing.
    pub(super) fn apply(&self, from: u64, update: &Update, regions: &Regions) -> bool {
        let table = &mut *self.table.write();
        let is_known = table
            .streams
            .get(&from)
            .is_some_and(|it| it.id == update.stream);
        if !is_known && update.sequence == 0 {
            let stream = Stream {
                id: update.stream,
                next_sequence: 0,
                ts: Arc::default(),
            };
            if let Some(old) = table.streams.insert(from, stream) {
                // The new stream lists the regions that are still to come.
                let is_in_old = |it: &Marks| {
                    it.current
                        .as_ref()
                        .is_some_and(|(_, ts)| Arc::ptr_eq(ts, &old.ts))
                };
                table
                    .regions
                    .retain(|id, it| !is_in_old(it) || regions.get(*id).is_some());
            }
        }
        let Some(stream) = table
            .streams
            .get_mut(&from)
            .filter(|it| it.id == update.stream)
        else {
            return false;
        };
        if update.sequence != stream.next_sequence {
            return update.sequence < stream.next_sequence;
        }
        stream.next_sequence = update.sequence + 1;
        for entry in &update.entries {
            let (marks, view) = (
                table.regions.entry(entry.region_id).or_default(),
                regions.get(entry.region_id),
            );
            // The stream of a former leader's store may lag behind that of the current one.
            let is_superseded = marks.current.as_ref().is_some_and(|(current, ts)| {
                !Arc::ptr_eq(ts, &stream.ts) && current.term > entry.term
            });
            if is_superseded {
                continue;
            }
            if let Some(mark) = marks.newest() {
                marks.push(mark, view.as_deref().and_then(position));
            }
            marks.current = (entry.index != 0).then(|| (*entry, stream.ts.clone()));
            if marks.current.is_none() && view.is_none() {
                table.regions.remove(&entry.region_id);
            }
        }
        stream.ts.fetch_max(update.ts, Ordering::Relaxed);
        true
    }

    /// Records the mark that a TiKV leader has sent with `CheckLeader`.
    pub(crate) fn record(&self, leader: &LeaderInfo, view: &RegionView) {
        let mark = Mark {
            version: leader.get_region_epoch().get_version(),
            index: leader.get_read_state().get_applied_index(),
            ts: leader.get_read_state().get_safe_ts(),
        };
        if mark.index != 0 && mark.ts != 0 {
            let regions = &mut self.table.write().regions;
            let marks = regions.entry(leader.get_region_id()).or_default();
            marks.push(mark, position(view));
        }
    }

    /// Forgets the marks of a removed replica. An entry of a stream stays until the stream removes
    /// it, because it may be meant for the region's next replica on this store.
    pub(crate) fn remove(&self, region_id: u64) {
        let regions = &mut self.table.write().regions;
        if regions
            .get(&region_id)
            .is_some_and(|it| it.current.is_none())
        {
            regions.remove(&region_id);
        }
    }

    pub(super) fn stream_broke(&self, store_id: u64) {
        self.broken.lock().insert(store_id);
    }

    pub(super) fn take_broken_streams(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.broken.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(version: u64, index: u64, ts: u64) -> Mark {
        Mark { version, index, ts }
    }

    #[test]
    fn safe_ts_needs_the_index_and_the_version_and_never_decreases() {
        let mut marks = Marks::default();
        marks.push(mark(1, 10, 100), Some((1, 5)));
        marks.push(mark(1, 20, 90), Some((1, 5)));
        assert_eq!([9, 10, 20].map(|it| marks.safe_ts(1, it)), [0, 100, 100]);
        assert_eq!(marks.safe_ts(2, 30), 0);
        // A replica that is stuck at index 20 keeps what it has.
        for index in 21..100 {
            marks.push(mark(1, index, index * 10), Some((1, 20)));
        }
        assert_eq!(marks.earlier.len(), MARKS_MAX);
        assert_eq!([20, 99].map(|it| marks.safe_ts(1, it)), [100, 990]);
    }

    #[test]
    fn entry_follows_its_stream_up_to_the_oldest_lock() {
        let (regions, table) = (Regions::new(1), SafeTsTable::default());
        let send = |(stream, sequence), ts, entries: &[Entry]| {
            let entries = entries.to_vec();
            let is_applied = table.apply(
                2,
                &Update {
                    stream,
                    sequence,
                    ts,
                    entries,
                },
                &regions,
            );
            let marks = &table.table.read().regions;
            (is_applied, marks.get(&4).map_or(0, |it| it.safe_ts(1, 10)))
        };
        let entry = |index, limit| Entry {
            region_id: 4,
            term: 6,
            version: 1,
            index,
            limit,
        };
        assert_eq!(send((7, 1), 50, &[entry(10, None)]), (false, 0));
        assert_eq!(send((7, 0), 100, &[entry(9, None)]), (true, 100));
        assert_eq!(send((7, 1), 200, &[]), (true, 200));
        assert_eq!(send((7, 2), 300, &[entry(10, Some(250))]), (true, 250));
        assert_eq!(send((7, 2), 300, &[entry(10, None)]), (true, 250));
        // The lost update may have named a later index.
        assert_eq!(send((7, 4), 500, &[entry(10, None)]), (false, 250));
        assert_eq!(send((8, 0), 600, &[entry(10, None)]), (true, 600));
        assert_eq!(send((8, 1), 700, &[entry(11, None)]), (true, 600));
    }
}
