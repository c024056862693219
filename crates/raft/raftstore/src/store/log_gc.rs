//! Raft log GC.
//!
//! The leader proposes `CompactLog`, and every replica advances its truncated state when it applies
//! the command. A task deletes the entries later, once their writes are durable in the engine.
//!
//! That bounds the log of each region. The log engine bounds their sum: above its purge threshold
//! it names the regions with the oldest entries, and these compact their logs by force.

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use super::deferred_deletions::DeferredDeletions;
use crate::tasks::{EntryDeletion, FirstIndexes, Job, JobResult, unless_full};
use crate::{Result, Task};

/// After a call for space, deletions wait for no flush during so many ticks. By then the
/// compactions that the call has started are applied.
const URGENT_TICKS: u64 = 3;

#[derive(Default)]
pub(super) struct LogGc {
    /// The regions whose logs may have something to compact.
    candidates: BTreeSet<u64>,
    /// The new first log index of each region, to take effect once the engine is synced.
    compacted: FirstIndexes,
    deferred: DeferredDeletions,
    /// No deletion is deferred before this tick.
    urgent_until: u64,
    /// The regions of the tasks in flight.
    deleting: BTreeSet<u64>,
    /// The bytes appended since the last pass.
    appended: u64,
    /// The tick of the last forced compaction, until a pass has followed it.
    forced_at: Option<u64>,
}

impl LogGc {
    pub(super) fn appended(&mut self, regions: &[u64], bytes: usize) {
        self.candidates.extend(regions);
        self.appended += bytes as u64;
    }

    pub(super) fn compacted(&mut self, region_id: u64, first: u64) {
        self.compacted.insert(region_id, first);
    }

    pub(super) fn forget(&mut self, region_id: u64) {
        self.compacted.remove(&region_id);
        self.deferred.forget(region_id);
    }

    pub(super) fn is_deleting(&self, region_id: u64) -> bool {
        self.deleting.contains(&region_id)
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Makes the leaders propose `CompactLog` where it is worthwhile. To be called every few
    /// seconds, and when the store [needs it](Self::needs_log_gc).
    pub fn propose_compactions(&mut self, now: Instant) {
        let least = self.context.config.log_min_removed;
        (self.log_gc.appended, self.log_gc.forced_at) = (0, None);
        self.log_gc.candidates.retain(|region_id| {
            let Some(peer) = self.peers.get_mut(region_id) else {
                return false;
            };
            if peer.propose_compaction(least, now) {
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
            peer.may_need_compaction()
        });
    }

    /// Makes the leaders propose `CompactLog` for all unneeded entries, however few.
    pub fn propose_all_compactions(&mut self, now: Instant) {
        self.log_gc.urgent_until = self.ticks + URGENT_TICKS;

        for (region_id, peer) in &mut self.peers {
            if peer.propose_compaction(1, now) {
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
            }
        }
    }

    /// Returns the bytes appended since the last
    /// [`propose_compactions`](Self::propose_compactions).
    pub fn appended_since_log_gc(&self) -> u64 {
        self.log_gc.appended
    }

    /// Returns whether log GC should run ahead of its interval: much was appended, or compacted by
    /// force.
    pub fn needs_log_gc(&self) -> bool {
        self.log_gc.appended >= self.meta.share_of(self.context.config.log_gc_bytes)
            || self.log_gc.forced_at.is_some_and(|tick| tick < self.ticks)
    }

    /// Compacts the logs of the regions that [`RaftLog::reclaim`] has named, even if a follower
    /// then needs a snapshot.
    pub fn force_compactions(&mut self, regions: &[u64]) {
        for region_id in regions {
            if let Some(peer) = self.peers.get_mut(region_id) {
                peer.force_compaction();
                self.awake.insert(*region_id);
                self.ticking.insert(*region_id);
                self.log_gc.forced_at.get_or_insert(self.ticks);
                self.log_gc.urgent_until = self.ticks + URGENT_TICKS;
            }
        }
    }

    /// Returns the number of entries in the logs of all regions.
    pub fn log_entries(&self) -> u64 {
        let log = &self.context.log;
        let indexes = log.regions().into_iter().filter_map(|id| log.indexes(id));
        indexes.map(|of| of.end() - of.start() + 1).sum()
    }

    /// Returns the task that deletes the compacted entries, if there are any. The caller should
    /// [reclaim](RaftLog::reclaim) their space after it.
    pub fn delete_compacted(&mut self) -> Option<Task<E>> {
        self.deletion().map(Task)
    }

    /// Deletes the compacted entries and reclaims their space on this thread. To be called every
    /// few seconds on a store without workers.
    pub fn remove_compacted(&mut self) -> Result<()> {
        if let Some(task) = self.delete_compacted() {
            let result = task.run(&self.engine, &self.context.log)?;
            if let JobResult::EntriesDeleted { firsts, is_done } = result.0 {
                self.entries_deleted(firsts, is_done);
            }
        }
        let reclaimed = self.context.log.reclaim();
        let forced = reclaimed.map(|regions| self.force_compactions(&regions));
        // Freeing space needs a write, which fails on a full disk. The next call retries.
        unless_full(forced.map_err(Into::into)).map(drop)
    }

    /// Reclaims all disk space of deleted entries. It rewrites the remaining entries, so there must
    /// be few of them.
    pub fn shrink_log(&self) -> Result<()> {
        unless_full(self.context.log.reclaim_all().map_err(Into::into)).map(drop)
    }

    /// Takes the compacted entries that are to be deleted now, and defers the others.
    fn take_compacted(&mut self) -> EntryDeletion {
        let log_gc = &mut self.log_gc;
        let compacted = std::mem::take(&mut log_gc.compacted);
        let mut deletion = EntryDeletion::default();

        if let Some(bypass) = self.engine.wal_bypass() {
            let needs_space =
                self.ticks < log_gc.urgent_until || self.meta.disk_usage() != DiskUsage::Normal;
            deletion.flushed = log_gc.deferred.take_flushed(bypass.last_flushed_sequence);

            if !needs_space && log_gc.deferred.sample_rate(bypass, self.ticks) {
                log_gc.deferred.defer(compacted, bypass.last_sequence);
                return deletion;
            }
        }

        deletion.unsynced = log_gc.deferred.take_all_with(compacted);
        deletion
    }

    fn deletion(&mut self) -> Option<Job<E>> {
        let mut deletion = self.take_compacted();

        for (region_id, first) in deletion.firsts() {
            let Some(peer) = self.peers.get_mut(&region_id) else {
                deletion.remove(region_id);
                continue;
            };
            if peer.is_restoring() || !self.log_gc.deleting.insert(region_id) {
                deletion.remove(region_id);
                self.log_gc.compacted.insert(region_id, first);
                continue;
            }

            peer.set_deleting_entries(true);
            // Only a deletion that keeps the last entry may run beside the region's appends.
            deletion.limit(region_id, peer.applied().0);
        }
        (!deletion.is_empty()).then_some(Job::DeleteEntries(deletion))
    }

    pub(super) fn entries_deleted(&mut self, firsts: FirstIndexes, is_done: bool) {
        for (region_id, first) in firsts {
            self.log_gc.deleting.remove(&region_id);
            let Some(peer) = self.peers.get_mut(&region_id) else {
                self.lifecycle.log_change_done(region_id);
                continue;
            };
            peer.set_deleting_entries(false);
            if peer.has_work() {
                self.awake.insert(region_id);
            }
            if !is_done {
                self.log_gc.compacted.entry(region_id).or_insert(first);
            }
        }
    }
}
