//! Raft log GC.
//!
//! The leader proposes `CompactLog`, and every replica advances its truncated state when it applies
//! the command. A task deletes the entries later, once their writes are durable in the engine.
//!
//! That bounds the log of each region. The log engine bounds their sum: above its purge threshold
//! it names the regions with the oldest entries, and these compact their logs by force.

mod deferred_deletions;

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use kvproto_messages::disk_usage::DiskUsage;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{PeerTable, Removals, Shard};
use crate::tasks::{EntryDeletion, FirstIndexes, Job};
use deferred_deletions::DeferredDeletions;

/// After a call for space, deletions wait for no flush during so many ticks. By then the
/// compactions that the call has started are applied.
const URGENT_TICKS: u64 = 3;

pub(super) struct LogGc {
    shard: Shard,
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
    appended_bytes: u64,
    /// The tick of the last forced compaction, until a pass has followed it.
    forced_at: Option<u64>,
}

impl LogGc {
    pub(super) fn new(shard: &Shard) -> Self {
        LogGc {
            shard: shard.clone(),
            candidates: BTreeSet::new(),
            compacted: FirstIndexes::new(),
            deferred: DeferredDeletions::default(),
            urgent_until: 0,
            deleting: BTreeSet::new(),
            appended_bytes: 0,
            forced_at: None,
        }
    }

    pub(super) fn appended(&mut self, regions: &[u64], bytes: usize) {
        self.candidates.extend(regions);
        self.appended_bytes += bytes as u64;
    }

    pub(super) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Returns whether much was appended since the last pass, or compacted by force.
    pub(super) fn needs_pass(&self, tick: u64) -> bool {
        let bytes_max = self.shard.meta().share_of(self.shard.config().log_gc_bytes);

        self.appended_bytes >= bytes_max || self.forced_at.is_some_and(|forced| forced < tick)
    }

    /// Runs a pass: the leaders propose `CompactLog` where it is worthwhile.
    pub(super) fn propose(&mut self, peers: &mut PeerTable<impl RaftLog>, now: Instant) {
        self.appended_bytes = 0;
        self.forced_at = None;

        let removed_min = self.shard.config().log_min_removed;
        self.candidates.retain(|region_id| {
            let Some(peer) = peers.get_mut(*region_id) else {
                return false;
            };

            let has_proposed = peer.propose_compaction(removed_min, now);
            let stays_candidate = peer.may_need_compaction();
            if has_proposed {
                peers.wake(*region_id);
            }
            stays_candidate
        });
    }

    /// Makes the leaders propose `CompactLog` for all unneeded entries, however few.
    pub(super) fn propose_all(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        tick: u64,
        now: Instant,
    ) {
        self.urgent_until = tick + URGENT_TICKS;

        for region_id in peers.region_ids() {
            let peer = peers.get_mut(region_id);
            if peer.is_some_and(|peer| peer.propose_compaction(1, now)) {
                peers.wake(region_id);
            }
        }
    }

    /// Compacts the logs of `regions`, even if a follower then needs a snapshot.
    pub(super) fn force(
        &mut self,
        regions: &[u64],
        peers: &mut PeerTable<impl RaftLog>,
        tick: u64,
    ) {
        for region_id in regions {
            if let Some(peer) = peers.wake(*region_id) {
                peer.force_compaction();

                self.forced_at.get_or_insert(tick);
                self.urgent_until = tick + URGENT_TICKS;
            }
        }
    }

    /// Records that a region has applied `CompactLog`, and no longer needs the entries before
    /// `first`.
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

    /// Returns the job that deletes the compacted entries, if there are any.
    pub(super) fn begin_deletion<E: KvEngine>(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        engine: &E,
        tick: u64,
    ) -> Option<Job<E>> {
        let mut deletion = self.take_compacted(engine, tick);

        for (region_id, first) in deletion.firsts() {
            let Some(peer) = peers.get_mut(region_id) else {
                deletion.remove(region_id);
                continue;
            };

            if peer.is_restoring() || !self.deleting.insert(region_id) {
                deletion.remove(region_id);
                self.compacted.insert(region_id, first);
                continue;
            }

            // Only a deletion that keeps the last entry may run beside the region's appends.
            let (applied_index, _) = peer.applied();
            deletion.limit(region_id, applied_index);
            peer.set_deleting_entries(true);
        }

        (!deletion.is_empty()).then_some(Job::DeleteEntries(deletion))
    }

    /// Takes the compacted entries that are to be deleted now, and defers the others.
    fn take_compacted(&mut self, engine: &impl KvEngine, tick: u64) -> EntryDeletion {
        let compacted = std::mem::take(&mut self.compacted);
        let mut deletion = EntryDeletion::default();

        if let Some(bypass) = engine.wal_bypass() {
            let needs_space =
                tick < self.urgent_until || self.shard.meta().disk_usage() != DiskUsage::Normal;
            deletion.flushed = self.deferred.take_flushed(bypass.last_flushed_sequence);

            if !needs_space && self.deferred.sample_rate(bypass, tick) {
                self.deferred.defer(compacted, bypass.last_sequence);
                return deletion;
            }
        }

        deletion.unsynced = self.deferred.take_all_with(compacted);
        deletion
    }

    /// Takes the result of a deletion. One that is not done has hit a full disk, and is repeated.
    pub(super) fn end_deletion(
        &mut self,
        firsts: FirstIndexes,
        is_done: bool,
        peers: &mut PeerTable<impl RaftLog>,
        removals: &mut Removals,
    ) {
        for (region_id, first) in firsts {
            self.deleting.remove(&region_id);

            let Some(peer) = peers.get_mut(region_id) else {
                removals.log_change_done(region_id);
                continue;
            };

            peer.set_deleting_entries(false);
            if peer.has_work() {
                peers.schedule(region_id);
            }
            if !is_done {
                self.compacted.entry(region_id).or_insert(first);
            }
        }
    }
}
