//! The calls with which the caller drives Raft log GC.

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::tasks::{JobResult, unless_full};
use crate::{Result, Task};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Makes the leaders propose `CompactLog` where it is worthwhile. To be called every few
    /// seconds, and when the store [needs it](Self::needs_log_gc).
    pub fn propose_compactions(&mut self, now: Instant) {
        self.log_gc.propose(&mut self.peers, now);
    }

    /// Makes the leaders propose `CompactLog` for all unneeded entries, however few.
    pub fn propose_all_compactions(&mut self, now: Instant) {
        self.log_gc.propose_all(&mut self.peers, self.ticks, now);
    }

    /// Returns the bytes appended since the last
    /// [`propose_compactions`](Self::propose_compactions).
    pub fn appended_since_log_gc(&self) -> u64 {
        self.log_gc.appended_bytes()
    }

    /// Returns whether log GC should run ahead of its interval: much was appended, or compacted by
    /// force.
    pub fn needs_log_gc(&self) -> bool {
        self.log_gc.needs_pass(self.ticks)
    }

    /// Compacts the logs of the regions that [`RaftLog::reclaim`] has named, even if a follower
    /// then needs a snapshot.
    pub fn force_compactions(&mut self, regions: &[u64]) {
        self.log_gc.force(regions, &mut self.peers, self.ticks);
    }

    /// Returns the number of entries in the logs of all regions.
    pub fn log_entries(&self) -> u64 {
        let log = &self.context.log;
        let regions = log.regions().into_iter();

        let indexes = regions.filter_map(|region_id| log.indexes(region_id));
        indexes.map(|range| range.end() - range.start() + 1).sum()
    }

    /// Returns the task that deletes the compacted entries, if there are any. The caller should
    /// [reclaim](RaftLog::reclaim) their space after it.
    pub fn delete_compacted(&mut self) -> Option<Task<E>> {
        let job = self
            .log_gc
            .begin_deletion(&mut self.peers, &self.engine, self.ticks);

        job.map(Task)
    }

    /// Deletes the compacted entries and reclaims their space on this thread. To be called every
    /// few seconds on a store without workers.
    pub fn remove_compacted(&mut self) -> Result<()> {
        if let Some(task) = self.delete_compacted() {
            let result = task.run(&self.engine, &self.context.log)?;

            if let JobResult::EntriesDeleted { firsts, is_done } = result.0 {
                self.log_gc
                    .end_deletion(firsts, is_done, &mut self.peers, &mut self.removals);
            }
        }

        // Freeing space needs a write, which fails on a full disk. The next call retries.
        let reclaimed = self.context.log.reclaim();
        let forced = reclaimed.map(|regions| self.force_compactions(&regions));
        unless_full(forced.map_err(Into::into)).map(drop)
    }
}
