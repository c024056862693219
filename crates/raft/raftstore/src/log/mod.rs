//! The `raft::Storage` implementation for the log of one region.
//!
//! raft-rs reads entries here as soon as it has passed them on in a `Ready`. So they stay in memory
//! until the log engine has them, and hide the entries there that they overwrite.
//!
//! Entries for a follower that is behind are not read on demand. raft-rs is told that they are
//! temporarily unavailable, until flow control has granted them (`peer::flow`).

mod terms;

use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::ops::Range;

use kvproto_messages::eraftpb::{ConfState, Entry, HardState, Snapshot};
use kvproto_messages::raft_serverpb::{RaftLocalState, RaftTruncatedState};
use raft::{GetEntriesContext, RaftState, StorageError};
use raft_log_engine::RaftLog;

use crate::peer::OutgoingSnapshot;
use crate::{Error, Result};
use terms::Terms;

/// Index and term of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Position {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl From<&Entry> for Position {
    fn from(entry: &Entry) -> Self {
        Position {
            index: entry.index,
            term: entry.term,
        }
    }
}

impl From<&Snapshot> for Position {
    fn from(snapshot: &Snapshot) -> Self {
        Position {
            index: snapshot.get_metadata().index,
            term: snapshot.get_metadata().term,
        }
    }
}

impl From<&RaftTruncatedState> for Position {
    fn from(truncated: &RaftTruncatedState) -> Self {
        Position {
            index: truncated.get_index(),
            term: truncated.get_term(),
        }
    }
}

/// The Raft log of one region, as raft-rs reads it.
pub(crate) struct RegionLog<L> {
    region_id: u64,
    log: L,
    /// The hard state and conf state at start-up.
    initial: (HardState, ConfState),
    /// The last compacted entry. Its effects are in the KV engine.
    truncated: Position,
    last: Position,
    terms: RefCell<Terms>,
    /// The end of the log that the log engine may lack, each entry with the number of its `Ready`.
    unpersisted: VecDeque<(u64, Entry)>,
    /// The entries that raft-rs may send to a follower next. `None` disables flow control.
    granted: Option<RefCell<Vec<Entry>>>,
    /// The error of a failed read, until the peer takes it.
    damage: RefCell<Option<String>>,
    snapshot: RefCell<OutgoingSnapshot>,
}

impl<L: RaftLog> RegionLog<L> {
    /// Opens the log that `state` and `truncated` describe, for a region with the conf state
    /// `members`.
    pub(crate) fn open(
        log: L,
        region_id: u64,
        members: ConfState,
        state: &RaftLocalState,
        truncated: &RaftTruncatedState,
    ) -> Result<Self> {
        let truncated = Position::from(truncated);
        let last = match state.get_last_index() {
            last if last == truncated.index => truncated,
            last if last < truncated.index => {
                let what = format!(
                    "last log index {last} is below truncated index {}",
                    truncated.index
                );
                return Err(Error::corrupt(region_id, what));
            }
            last => match log.entry(region_id, last) {
                Err(error) => return Err(Error::corrupt(region_id, error)),
                Ok(Some(entry)) => Position::from(&entry),
                Ok(None) => {
                    let what = format!("last log entry {last} is missing");
                    return Err(Error::corrupt(region_id, what));
                }
            },
        };
        let mut terms = Terms::default();
        terms.record(truncated);
        terms.record(last);
        Ok(RegionLog {
            region_id,
            log,
            initial: (state.get_hard_state().clone(), members),
            truncated,
            last,
            terms: RefCell::new(terms),
            unpersisted: VecDeque::new(),
            granted: None,
            damage: RefCell::default(),
            snapshot: RefCell::default(),
        })
    }

    /// Checks that the entries after `applied` can be read. raft-rs panics if it cannot read an
    /// entry that it must apply, and would do so again at every start.
    pub(crate) fn verify_unapplied(&self, applied: u64) -> Result<()> {
        for index in applied + 1..=self.last.index {
            let what = match self.log.entry(self.region_id, index) {
                Ok(Some(_)) => continue,
                Ok(None) => format!("log entry {index} is missing"),
                Err(error) => error.to_string(),
            };
            return Err(Error::corrupt(self.region_id, what));
        }
        Ok(())
    }

    /// Takes the entries of a `Ready`, which are about to be written.
    pub(crate) fn append(&mut self, ready_number: u64, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        assert!(
            self.truncated.index < first.index && first.index <= self.last.index + 1,
            "region {} appends entry {} to a log from {:?} to {:?}",
            self.region_id,
            first.index,
            self.truncated,
            self.last
        );
        let is_overwritten = |(_, entry): &mut (u64, Entry)| entry.index >= first.index;
        while self.unpersisted.pop_back_if(is_overwritten).is_some() {}
        self.terms.get_mut().forget_from(first.index);
        self.record_terms(entries);
        self.last = Position::from(last);
        let entries = entries.iter().map(|entry| (ready_number, entry.clone()));
        self.unpersisted.extend(entries);
    }

    /// Records that the log engine has the entries of all `Ready`s up to this one.
    pub(crate) fn persisted(&mut self, ready_number: u64) {
        let is_persisted = |(number, _): &mut (u64, Entry)| *number <= ready_number;
        while self.unpersisted.pop_front_if(is_persisted).is_some() {}
    }

    /// Records that the entries up to `to` are compacted.
    pub(crate) fn truncate(&mut self, to: Position) {
        assert!(
            to.index >= self.truncated.index && to.index <= self.last.index,
            "region {} truncates its log to {to:?}, outside {:?} to {:?}",
            self.region_id,
            self.truncated,
            self.last
        );
        self.truncated = to;
        let terms = self.terms.get_mut();
        terms.record(to);
        terms.forget_before(to.index);
    }

    /// Resets the log to start after a restored snapshot.
    pub(crate) fn restart_after(&mut self, snapshot: Position) {
        assert!(
            self.unpersisted.is_empty(),
            "region {} restored a snapshot during a log write",
            self.region_id
        );
        self.truncated = snapshot;
        self.last = snapshot;
        *self.terms.get_mut() = Terms::default();
        self.terms.get_mut().record(snapshot);
    }

    pub(crate) fn last(&self) -> Position {
        self.last
    }

    pub(crate) fn truncated(&self) -> Position {
        self.truncated
    }

    /// Returns the first index that the log engine may lack.
    pub(crate) fn first_unpersisted(&self) -> u64 {
        let first = self.unpersisted.front();
        first.map_or(self.last.index + 1, |(_, entry)| entry.index)
    }

    /// Returns entries from `low` on, if that needs no disk read.
    pub(crate) fn entries_in_memory(&self, low: u64, max_bytes: u64) -> Option<Vec<Entry>> {
        let persisted = low..self.first_unpersisted();
        match persisted.is_empty() {
            true => Some(self.read_unpersisted(low..self.last.index + 1, max_bytes)),
            false => self
                .log
                .cached_entries(self.region_id, persisted, max_bytes),
        }
    }

    /// Enables flow control, and lets raft-rs send these entries to a follower once.
    pub(crate) fn grant(&mut self, entries: Vec<Entry>) {
        self.record_terms(&entries);
        self.granted = Some(RefCell::new(entries));
    }

    /// Returns the error of a read that has failed since the last call.
    pub(crate) fn take_damage(&mut self) -> Option<String> {
        self.damage.get_mut().take()
    }

    pub(crate) fn outgoing_snapshot(&self) -> RefMut<'_, OutgoingSnapshot> {
        self.snapshot.borrow_mut()
    }

    pub(crate) fn shrink(&mut self) {
        self.unpersisted.shrink_to_fit();
    }

    fn record_terms(&mut self, entries: &[Entry]) {
        let terms = self.terms.get_mut();
        for run in entries.chunk_by(|one, next| one.term == next.term) {
            terms.record(Position::from(&run[0]));
            terms.record(Position::from(&run[run.len() - 1]));
        }
    }

    /// Returns as many entries as fit into `max_bytes`, but at least one.
    fn read_unpersisted(&self, indexes: Range<u64>, max_bytes: u64) -> Vec<Entry> {
        let first = self.first_unpersisted();
        let places = (indexes.start - first) as usize..(indexes.end - first) as usize;
        let mut bytes = 0;
        let entries = self.unpersisted.range(places).map(|(_, entry)| entry);
        let fitting = entries.take_while(|entry| {
            bytes += entry.data.len() as u64;
            bytes <= max_bytes || entry.index == indexes.start
        });
        fitting.cloned().collect()
    }

    fn missing(&self, index: u64) -> raft::Error {
        let error = if index <= self.truncated.index {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        };
        error.into()
    }
}

impl<L: RaftLog> raft::Storage for RegionLog<L> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let (hard_state, members) = self.initial.clone();
        Ok(RaftState::new(hard_state, members))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index {
            return Err(StorageError::Compacted.into());
        }
        if let Some(granted) = self.granted.as_ref().filter(|_| context.can_async()) {
            let entries = granted.take();
            return match entries.first().is_some_and(|first| first.index == low) {
                true => Ok(entries),
                false => Err(StorageError::LogTemporarilyUnavailable.into()),
            };
        }
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let boundary = self.first_unpersisted().clamp(low, high);
        let found = self.log.entries(self.region_id, low..boundary, max_bytes);
        let mut entries = found.map_err(|error| match error {
            raft_log_engine::Error::NoEntry { index, .. } => self.missing(index),
            error => StorageError::Other(Box::new(error)).into(),
        })?;
        if boundary < high && entries.len() as u64 == boundary - low {
            // raft-rs cuts the result to its limit.
            entries.extend(self.read_unpersisted(boundary..high, max_bytes));
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.truncated.index || index > self.last.index {
            return Err(self.missing(index));
        }
        if let Some(term) = self.terms.borrow().get(index) {
            return Ok(term);
        }
        // raft-rs panics on any other error than a missing entry.
        let what = match self.log.entry(self.region_id, index) {
            Ok(Some(entry)) => {
                self.terms.borrow_mut().record(Position::from(&entry));
                return Ok(entry.term);
            }
            Ok(None) => format!("log entry {index} is missing"),
            Err(error) => error.to_string(),
        };
        self.damage.replace(Some(what));
        Err(self.missing(index))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last.index)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let least = request_index.max(self.truncated.index);
        let snapshot = self.snapshot.borrow_mut().request(least, to);
        snapshot.ok_or(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
