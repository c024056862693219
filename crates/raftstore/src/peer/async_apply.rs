//! A peer's committed but unapplied entries, and the choice between inline and async apply.
//!
//! By default the round applies them inline, and the peer never waits. With async apply they are
//! submitted as a task instead ([`crate::apply::async_apply`]). The peer continues to take part in
//! Raft meanwhile. Entries committed later wait until the task completes, and so does anything that
//! needs all of the region's data.

use engine_traits::KvEngine;
use kvproto::eraftpb::Entry;
use raft_log_engine::RaftLog;

use super::Peer;
use crate::Result;
use crate::apply::{
    AppliedEntry, ApplyResult, ApplyTask, Committed, IngestStall, is_ingest_entry, writes_data,
};
use crate::log::Position;
use crate::meta::BacklogCharge;

/// The committed bytes that a follower may hold although its store's budget is used up. Every
/// region must be able to advance.
const GUARANTEED_BYTES: u64 = 64 << 10;

/// The apply tasks that regions submit in one round.
#[derive(Default)]
pub(crate) struct ApplyTasks {
    /// Batches of at least this many bytes are submitted, if they hold only data writes.
    pub(crate) min_bytes: Option<usize>,
    /// Every batch is submitted.
    pub(crate) takes_all: bool,
    pub(crate) tasks: Vec<ApplyTask>,
}

/// The entries between their commit and the end of the round that has applied them.
#[derive(Default)]
pub(super) struct Unapplied {
    /// The entries that are not yet applied or submitted, and their size.
    waiting: Committed,
    bytes: usize,
    /// An apply task with earlier entries is in flight.
    is_applying: bool,
    /// The size of that task's entries.
    applying_bytes: usize,
    /// The peer's part of its store's backlog.
    charge: Option<BacklogCharge>,
    /// The entries that have been applied, until their changes are in the engine.
    pub(super) applied: Vec<AppliedEntry>,
    /// Why the next entry, an ingest, is not applied.
    pub(super) ingest_stall: Option<Box<IngestStall>>,
}

impl Unapplied {
    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        match self.waiting.entries.is_empty() {
            true => self.waiting.entries = entries,
            false => self.waiting.entries.extend(entries),
        }
    }

    /// Compacts the log up to an applied entry with the next batch.
    pub(super) fn compact_to(&mut self, to: Position) {
        self.waiting.compact_to = Some(to);
    }

    /// Drops the waiting entries, which a snapshot will replace.
    pub(super) fn discard_waiting(&mut self) {
        (self.waiting, self.bytes) = (Committed::default(), 0);
    }

    fn has_waiting(&self) -> bool {
        !self.waiting.entries.is_empty() || self.waiting.compact_to.is_some()
    }

    /// Takes the result of one batch. `rest` precedes the entries that were committed meanwhile.
    fn finish(&mut self, applied: Vec<AppliedEntry>, rest: Vec<Entry>) {
        assert!(self.applied.is_empty(), "a round has not ended");
        self.applied = applied;
        self.bytes += rest.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.waiting.entries.splice(..0, rest);
    }
}

impl<L: RaftLog> Peer<L> {
    /// Returns whether an apply task of this peer is in flight.
    pub(crate) fn is_applying(&self) -> bool {
        self.unapplied.is_applying
    }

    /// Returns whether a round can apply or submit entries.
    pub(crate) fn can_apply(&self) -> bool {
        let is_stopped = self.is_quarantined()
            || self.is_apply_stopped_by_merge()
            || self.unapplied.ingest_stall.is_some();
        self.unapplied.has_waiting() && !self.unapplied.is_applying && !is_stopped
    }

    /// Returns whether the peer must skip rounds until apply catches up: a snapshot is waiting to
    /// be restored, or the backlog is too large.
    pub(super) fn is_apply_blocked(&self) -> bool {
        let waits = self.unapplied.is_applying || self.unapplied.has_waiting();
        waits && (self.raft.snap().is_some() || self.unapplied.bytes as u64 >= self.apply_limit())
    }

    /// Returns the bytes of committed entries that may wait for apply.
    pub(super) fn apply_limit(&self) -> u64 {
        let region_limit = self.context.config.apply_max_bytes;

        match self.meta() {
            Some(meta) if !self.is_leader() => {
                region_limit.min(meta.backlog_budget_left().max(GUARANTEED_BYTES))
            }
            _ => region_limit,
        }
    }

    fn is_apply_running(&self) -> bool {
        self.unapplied.is_applying || self.can_apply()
    }

    /// Returns whether further entries would pile up in memory outside the store's budget.
    pub(crate) fn is_stopped_with_backlog(&self) -> bool {
        self.is_apply_blocked() && !self.is_apply_running()
    }

    /// Charges a follower's unstable, committed and applying entries to the budget of its store. A
    /// peer whose apply has stopped is not charged, or it would stop all other regions too.
    pub(super) fn charge_backlog(&mut self) {
        self.unapplied.charge = None;
        if self.is_leader() || !self.is_apply_running() {
            return;
        }

        let unstable_bytes = self.raft.raft.raft_log.unstable.entries_size;
        let bytes = unstable_bytes + self.unapplied.bytes + self.unapplied.applying_bytes;
        self.unapplied.charge = self.meta().map(|meta| meta.charge_backlog(bytes as u64));
    }

    /// Returns whether the changes of this round must be synced before they take effect.
    pub(crate) fn needs_synced_apply(&self) -> bool {
        self.unapplied.applied.iter().any(AppliedEntry::needs_sync)
    }

    /// Applies the committed entries to `batch`, or submits them for async apply.
    pub(crate) fn apply_committed<E: KvEngine>(
        &mut self,
        engine: &E,
        batch: &mut E::WriteBatch,
        async_tasks: &mut ApplyTasks,
    ) -> Result<()> {
        let mut committed = std::mem::take(&mut self.unapplied.waiting);
        let bytes = std::mem::take(&mut self.unapplied.bytes);
        let is_large = async_tasks.min_bytes.is_some_and(|least| bytes >= least);
        // An ingest waits for the disk several times, so it gets a task of its own.
        let is_ingest = async_tasks.min_bytes.is_some()
            && committed.entries.first().is_some_and(is_ingest_entry);
        if is_ingest {
            self.unapplied.extend(committed.entries.split_off(1));
        }
        if async_tasks.takes_all
            || is_ingest
            || (is_large && committed.entries.iter().all(writes_data))
        {
            self.unapplied.is_applying = true;
            // The entries that follow an ingest are waiting again.
            self.unapplied.applying_bytes = bytes - self.unapplied.bytes;
            let apply = self.apply.clone();
            async_tasks.tasks.push(ApplyTask { apply, committed });
            return Ok(());
        }
        let applied = self.apply.apply_all(&mut committed, engine, batch)?;
        self.unapplied.finish(applied, committed.entries);
        Ok(())
    }

    /// Takes the result of an apply task. The changes are in the engine when the round ends.
    pub(crate) fn finish_async_apply(&mut self, result: std::result::Result<ApplyResult, String>) {
        assert!(
            self.unapplied.is_applying,
            "region {} got an apply result without a task in flight",
            self.region().get_id()
        );
        self.unapplied.is_applying = false;
        self.unapplied.applying_bytes = 0;
        match result {
            Ok(result) => {
                self.apply = result.apply;
                self.unapplied.finish(result.applied, result.rest);
            }
            Err(what) => self.quarantine(what),
        }
    }
}
