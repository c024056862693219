//! Deletes compacted entries from the Raft log, once their writes are durable in the engine.

use std::collections::BTreeMap;

use engine_traits::KvEngine;
use fail::fail_point;
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};

use crate::Result;

/// The new first index of each region's log.
pub(crate) type FirstIndexes = BTreeMap<u64, u64>;

/// The entries to delete. A region may be in both parts.
#[derive(Default)]
pub(crate) struct EntryDeletion {
    /// Entries whose writes the engine has flushed.
    pub(crate) flushed: FirstIndexes,
    /// Entries that may be the only durable copy of their writes.
    pub(crate) unsynced: FirstIndexes,
}

impl EntryDeletion {
    pub(crate) fn is_empty(&self) -> bool {
        self.flushed.is_empty() && self.unsynced.is_empty()
    }

    /// Returns the first indexes after the whole deletion.
    pub(crate) fn firsts(&self) -> FirstIndexes {
        // The unsynced part of a log follows its flushed part.
        let mut firsts = self.flushed.clone();
        firsts.extend(&self.unsynced);
        firsts
    }

    pub(crate) fn remove(&mut self, region_id: u64) {
        self.flushed.remove(&region_id);
        self.unsynced.remove(&region_id);
    }

    /// Keeps the entries of a region from `index` on.
    pub(crate) fn limit(&mut self, region_id: u64, index: u64) {
        for firsts in [&mut self.flushed, &mut self.unsynced] {
            if let Some(first) = firsts.get_mut(&region_id) {
                *first = index.min(*first);
            }
        }
    }

    pub(super) fn run(&self, engine: &impl KvEngine, log: &impl RaftLog) -> Result<()> {
        // These go first: on a full disk, the sync may need their space.
        if !self.flushed.is_empty() {
            compact(log, &self.flushed)?;
        }

        if !self.unsynced.is_empty() {
            if syncs_before_deleting() {
                engine.sync_wal()?;
            }
            compact(log, &self.unsynced)?;
        }
        Ok(())
    }
}

fn compact(log: &impl RaftLog, firsts: &FirstIndexes) -> Result<()> {
    let mut batch = LogBatch::default();
    for (region_id, first) in firsts {
        batch.push(*region_id, LogChange::Compact(*first));
    }

    Ok(log.write(batch, Durability::Buffered)?)
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn syncs_before_deleting() -> bool {
    fail_point!("raftstore_log_removed_early", |_| false);
    true
}
