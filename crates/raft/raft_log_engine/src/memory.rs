//! An in-memory Raft log with simulated crashes.
//!
//! It keeps the current contents, the contents at the last sync, and the batches written since. A
//! crash yields the synced contents and a prefix of those batches. It uses no randomness and no
//! clock, so a test that uses it is as deterministic as its caller.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;
use parking_lot::Mutex;

use crate::batch::payload;
use crate::span::{Span, Spans, first_missing};
use crate::{Durability, Error, LogBatch, LogChange, RaftLog, Result};

#[derive(Clone, Default)]
struct Region {
    /// Contiguous entries.
    entries: VecDeque<Entry>,
    state: Option<RaftLocalState>,
}

impl Region {
    fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.index)
    }

    fn span(&self) -> Span {
        Some(self.first_index()?..=self.entries.back()?.index)
    }

    /// Returns the position of the entry, if it exists.
    fn position(&self, index: u64) -> Option<usize> {
        let offset = index.checked_sub(self.first_index()?)?;
        let position = usize::try_from(offset).ok()?;
        (position < self.entries.len()).then_some(position)
    }

    /// The append must have been validated.
    fn append(&mut self, entries: Vec<Entry>) {
        let from = entries.first().map_or(0, |entry| entry.index);
        if let Some(overwritten) = self.position(from) {
            self.entries.truncate(overwritten);
        }
        self.entries.extend(entries);
    }
}

#[derive(Clone, Default)]
struct Contents(BTreeMap<u64, Region>);

impl Contents {
    fn span(&self, region_id: u64) -> Span {
        self.0.get(&region_id)?.span()
    }

    fn apply(&mut self, batch: LogBatch) {
        for (region_id, change) in batch.into_changes() {
            let region = self.0.entry(region_id).or_default();
            match change {
                LogChange::Append(entries) => region.append(entries),
                LogChange::State(state) => region.state = Some(state),
                LogChange::Compact(first) => {
                    let old = |entry: &Entry| entry.index < first;
                    while region.entries.front().is_some_and(old) {
                        region.entries.pop_front();
                    }
                }
                LogChange::Remove => *region = Region::default(),
            }
            if region.entries.is_empty() && region.state.is_none() {
                self.0.remove(&region_id);
            }
        }
    }
}

#[derive(Default)]
struct State {
    now: Contents,
    synced: Contents,
    unsynced: Vec<LogBatch>,
    syncs: u64,
    failing: bool,
    full: bool,
}

/// An in-memory Raft log with simulated crashes and disk faults, for tests. Clones share their
/// state.
#[derive(Clone, Default)]
pub struct MemoryLog {
    state: Arc<Mutex<State>>,
}

impl MemoryLog {
    /// Creates an empty log.
    #[must_use]
    pub fn new() -> Self {
        MemoryLog::default()
    }

    /// Returns the log that a crash now would leave: exactly the synced data. This log is
    /// unchanged.
    #[must_use]
    pub fn crash(&self) -> MemoryLog {
        self.crash_keeping(0)
    }

    /// Like [`crash`](Self::crash), but a prefix of the unsynced batches survives. `seed` selects
    /// its length, from none to all.
    #[must_use]
    pub fn crash_torn(&self, seed: u64) -> MemoryLog {
        let unsynced = self.unsynced_batches() as u64;
        self.crash_keeping((seed % (unsynced + 1)) as usize)
    }

    /// Returns the number of batches that a crash may lose.
    #[must_use]
    pub fn unsynced_batches(&self) -> usize {
        self.state.lock().unsynced.len()
    }

    /// Returns the number of syncs so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Sets whether every write and sync fails with an IO error.
    pub fn fail_writes(&self, failing: bool) {
        self.state.lock().failing = failing;
    }

    /// Sets whether every write and sync fails because the disk is full.
    pub fn fill_disk(&self, full: bool) {
        self.state.lock().full = full;
    }

    fn crash_keeping(&self, tail: usize) -> MemoryLog {
        let state = self.state.lock();
        let mut survivor = state.synced.clone();
        for batch in state.unsynced.iter().take(tail) {
            survivor.apply(batch.clone());
        }
        let state = State {
            now: survivor.clone(),
            synced: survivor,
            ..State::default()
        };
        MemoryLog {
            state: Arc::new(Mutex::new(state)),
        }
    }
}

impl State {
    fn check_disk(&self) -> Result<()> {
        if self.failing {
            return Err(Error::Io("disk write failed (injected)".into()));
        }
        if self.full {
            return Err(Error::Full("no space left (injected)".into()));
        }
        Ok(())
    }

    fn sync(&mut self) {
        self.syncs += 1;
        for batch in self.unsynced.drain(..) {
            self.synced.apply(batch);
        }
    }
}

impl RaftLog for MemoryLog {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        let state = self.state.lock();
        let region = state.now.0.get(&region_id);
        Ok(region.and_then(|region| region.state.clone()))
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        self.state.lock().now.span(region_id)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        let state = self.state.lock();
        let found = state.now.0.get(&region_id).and_then(|region| {
            let position = region.position(index)?;
            region.entries.get(position).cloned()
        });
        Ok(found)
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        let state = self.state.lock();
        let missing = |index| Error::NoEntry { region_id, index };
        let region = state.now.0.get(&region_id);
        let region = region.ok_or(missing(indexes.start))?;
        if let Some(index) = first_missing(&region.span(), &indexes) {
            return Err(missing(index));
        }
        let position = |index| region.position(index).unwrap_or(region.entries.len());
        let wanted = position(indexes.start)..position(indexes.end);
        let mut found: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for entry in region.entries.range(wanted) {
            bytes += payload(entry) as u64;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn regions(&self) -> Vec<u64> {
        self.state.lock().now.0.keys().copied().collect()
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        batch.check_bytes()?;
        let mut state = self.state.lock();
        state.check_disk()?;
        Spans::check(|region_id| state.now.span(region_id), &batch);
        state.now.apply(batch.clone());
        state.unsynced.push(batch);
        if durability == Durability::Synced {
            state.sync();
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.check_disk()?;
        state.sync();
        Ok(())
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        self.state.lock().check_disk().map(|()| Vec::new())
    }

    fn disk_usage(&self) -> u64 {
        let state = self.state.lock();
        let regions = state.now.0.values();
        let entries = regions.flat_map(|region| &region.entries);
        entries.map(|entry| entry.data.len() as u64).sum()
    }
}
