//! A peer's unapplied entries, and the choice between inline and async apply.
//!
//! By default the round applies them inline, and the peer never waits. With async apply they are
//! submitted as a task instead ([`crate::apply::async_apply`]). The peer continues to take part in
//! Raft meanwhile. Entries committed later wait until the task completes, and so does anything that
//! needs all of the region's data.

use engine_traits::KvEngine;
use kvproto_messages::eraftpb::Entry;

use super::Facts;
use super::log_writes::LogWrites;
use super::membership::{ApplyProgress, ApplyWatch, QuorumPace};
use crate::Result;
use crate::apply::{
    AppliedEntry, Apply, ApplyTask, Committed, IngestStall, is_ingest_entry, writes_data,
};
use crate::log::Position;
use crate::meta::{BacklogCharge, BacklogSize, COPIES_IN_ENGINE, COPIES_ON_DISK};

/// The committed bytes that a follower may hold although its store's budget is used up. Every
/// region must be able to advance.
const GUARANTEED_BYTES: u64 = 64 << 10;

/// The entries that are applied together end with the one that reaches this size. Apply holds
/// several copies of them until the engine has them, and the store's budget counts only one.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// The apply tasks that regions submit in one round.
#[derive(Default)]
pub(crate) struct ApplyTasks {
    /// Batches of at least this many bytes are submitted, if they hold only data writes.
    pub(crate) min_bytes: Option<usize>,
    /// Batches with an admin command are submitted, because their sync would wait for a flush.
    pub(crate) takes_admin_commands: bool,
    /// Every batch is submitted.
    pub(crate) takes_all: bool,
    pub(crate) tasks: Vec<ApplyTask>,
}

/// The entries between their append to the log and the end of the round that has applied them.
#[derive(Default)]
pub(super) struct Unapplied {
    /// The size of the entries that are in the log, but that no `Ready` has had as committed yet.
    logged_bytes: usize,
    /// The entries that are not yet applied or submitted.
    waiting: Committed,
    waiting_bytes: usize,
    /// The size of the earlier entries in the apply task, if one is in flight.
    task_bytes: Option<usize>,
    /// The entries that have been applied, until their changes are in the engine.
    applied: Vec<AppliedEntry>,
    /// Why the next entry, an ingest, is not applied.
    ingest_stall: Option<Box<IngestStall>>,
    /// The peer's part of its store's backlog.
    charge: Option<BacklogCharge>,
    watch: ApplyWatch,
}

impl Unapplied {
    /// Counts the entries that a `Ready` is about to append to the log.
    pub(super) fn count_appended(&mut self, facts: &Facts<'_>, entries: &[Entry]) {
        // A new leader may overwrite the end of the log. If the overwritten entries stayed counted,
        // a follower with little space could reject that leader's entries for good. Only the sum of
        // the sizes is known, so the follower forgets all of it.
        let replaces_entries = entries
            .first()
            .is_some_and(|first| first.index <= facts.appended_index);
        if replaces_entries {
            self.logged_bytes = 0;
        }

        self.logged_bytes += data_bytes(entries);
    }

    /// Forgets the entries of a log that a snapshot has replaced.
    pub(super) fn forget_logged(&mut self) {
        self.logged_bytes = 0;
    }

    /// Takes the committed entries of a `Ready`.
    pub(super) fn committed(&mut self, entries: Vec<Entry>) {
        // The entries that the log had at start-up were never counted.
        self.logged_bytes = self.logged_bytes.saturating_sub(data_bytes(&entries));

        self.extend(entries);
    }

    fn extend(&mut self, entries: Vec<Entry>) {
        self.waiting_bytes += data_bytes(&entries);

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
        self.waiting = Committed::default();
        self.waiting_bytes = 0;
    }

    fn has_waiting(&self) -> bool {
        !self.waiting.entries.is_empty() || self.waiting.compact_to.is_some()
    }

    /// Returns whether an apply task is in flight.
    pub(super) fn is_applying(&self) -> bool {
        self.task_bytes.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_applying() && !self.has_waiting()
    }

    /// Returns whether entries wait, and nothing here keeps them from being applied.
    pub(super) fn can_apply(&self) -> bool {
        self.has_waiting() && !self.is_applying() && !self.is_ingest_stalled()
    }

    pub(super) fn is_ingest_stalled(&self) -> bool {
        self.ingest_stall.is_some()
    }

    /// Returns whether the peer must skip rounds until apply catches up: a snapshot is waiting to
    /// be restored, or the backlog is too large.
    pub(super) fn blocks_rounds(&self, facts: &Facts<'_>) -> bool {
        !self.is_empty()
            && (facts.has_pending_snapshot || self.waiting_bytes as u64 >= bytes_max(facts))
    }

    /// Returns what the entries need, with the `unstable_bytes` that no `Ready` has had yet.
    pub(super) fn size(&self, log_writes: &LogWrites, unstable_bytes: usize) -> BacklogSize {
        let unstable_bytes = unstable_bytes as u64;
        let committed_bytes = (self.waiting_bytes + self.task_bytes.unwrap_or(0)) as u64;

        // While a log write is in flight, the copy in the log may not be on the disk either.
        let logged_copies_left = match log_writes.is_writing() {
            true => COPIES_ON_DISK,
            false => COPIES_IN_ENGINE,
        };

        BacklogSize {
            memory_bytes: unstable_bytes + committed_bytes,
            disk_bytes: unstable_bytes * COPIES_ON_DISK
                + self.logged_bytes as u64 * logged_copies_left
                + committed_bytes * COPIES_IN_ENGINE,
        }
    }

    /// Replaces the peer's part of its store's backlog.
    pub(super) fn charge_backlog(&mut self, facts: &Facts<'_>, size: BacklogSize) {
        if let Some(meta) = facts.meta {
            let charge = self
                .charge
                .get_or_insert_with(|| meta.empty_backlog_charge());
            charge.resize(size);
        }
    }

    pub(super) fn release_backlog(&mut self) {
        self.charge = None;
    }

    /// Panics if the peer has applied its whole log but still counts entries in it. The store would
    /// never get that space back.
    pub(super) fn check_invariants(&self, facts: &Facts<'_>) {
        assert!(
            self.logged_bytes == 0 || facts.applied.index < facts.appended_index,
            "region {} has applied its whole log, but counts {} bytes in it",
            facts.region_id(),
            self.logged_bytes
        );
    }

    pub(super) fn tick(&mut self, facts: &Facts<'_>, pace: QuorumPace) -> ApplyProgress {
        self.watch.tick(facts, pace)
    }

    /// Applies the next waiting entries to `batch`, or submits them for async apply.
    pub(super) fn apply<E: KvEngine>(
        &mut self,
        apply: &mut Apply,
        engine: &E,
        batch: &mut E::WriteBatch,
        async_tasks: &mut ApplyTasks,
    ) -> Result<()> {
        assert!(!self.is_applying(), "apply would overtake its own task");
        let mut committed = std::mem::take(&mut self.waiting);
        let bytes = std::mem::take(&mut self.waiting_bytes);

        // An ingest waits for the disk several times, so it gets a task of its own.
        let is_ingest = async_tasks.min_bytes.is_some()
            && committed.entries.first().is_some_and(is_ingest_entry);
        let batch_entries = match is_ingest {
            true => 1,
            false => entries_of_one_batch(&committed.entries),
        };
        self.extend(committed.entries.split_off(batch_entries));

        // Closures, because finding the admin commands means reading every entry.
        let has_only_data = || committed.entries.iter().all(writes_data);
        let is_large_write =
            || async_tasks.min_bytes.is_some_and(|least| bytes >= least) && has_only_data();
        let may_wait_for_flush = || async_tasks.takes_admin_commands && !has_only_data();

        if async_tasks.takes_all || is_ingest || is_large_write() || may_wait_for_flush() {
            // The entries that follow the batch are waiting again.
            self.task_bytes = Some(bytes - self.waiting_bytes);

            let apply = apply.clone();
            async_tasks.tasks.push(ApplyTask { apply, committed });
            return Ok(());
        }

        let applied = apply.apply_all(&mut committed, engine, batch)?;
        self.finish_batch(applied, committed.entries);
        Ok(())
    }

    pub(super) fn end_task(&mut self) {
        let task = self.task_bytes.take();

        assert!(task.is_some(), "an apply result without a task in flight");
    }

    /// Takes the result of one batch. `rest` precedes the entries that were committed meanwhile.
    pub(super) fn finish_batch(&mut self, applied: Vec<AppliedEntry>, rest: Vec<Entry>) {
        assert!(self.applied.is_empty(), "a round has not ended");
        self.applied = applied;

        self.waiting_bytes += data_bytes(&rest);
        self.waiting.entries.splice(..0, rest);
    }

    /// Returns whether the changes of this round must be synced before they take effect.
    pub(super) fn needs_sync(&self) -> bool {
        self.applied.iter().any(AppliedEntry::needs_sync)
    }

    /// Returns the entries that this round has applied.
    pub(super) fn take_applied(&mut self) -> Vec<AppliedEntry> {
        std::mem::take(&mut self.applied)
    }

    /// Stops apply before an ingest. A replica that lacks an SST gives up on its log.
    pub(super) fn stall_ingest(&mut self, facts: &Facts<'_>, stall: IngestStall) {
        if let IngestStall::MissingSst(error) = &stall {
            tracing::warn!(
                region_id = facts.region_id(),
                error,
                "failed to ingest an SST, requesting a snapshot"
            );
            self.discard_waiting();
        }

        self.ingest_stall = Some(Box::new(stall));
    }

    pub(super) fn lacks_sst(&self) -> bool {
        let stall = self.ingest_stall.as_deref();

        matches!(stall, Some(IngestStall::MissingSst(_)))
    }

    /// Lets apply continue, after a full disk or with a snapshot.
    pub(super) fn end_ingest_stall(&mut self) {
        self.ingest_stall = None;
    }
}

/// Returns the bytes of committed entries that may wait for apply.
pub(super) fn bytes_max(facts: &Facts<'_>) -> u64 {
    let region_limit = facts.config.apply_max_bytes;

    match facts.meta {
        Some(meta) if !facts.is_leader() => {
            region_limit.min(meta.backlog_budget_left().max(GUARANTEED_BYTES))
        }
        _ => region_limit,
    }
}

/// Returns how many of the first `entries` are applied together.
fn entries_of_one_batch(entries: &[Entry]) -> usize {
    let mut batch_bytes = 0;

    for (position, entry) in entries.iter().enumerate() {
        batch_bytes += entry.data.len();

        if batch_bytes >= BATCH_BYTES_MAX {
            return position + 1;
        }
    }

    entries.len()
}

fn data_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::Fixture;

    fn waiting(bytes: u64) -> Unapplied {
        let mut entry = Entry::default();
        entry.data = vec![0; bytes as usize].into();

        let mut unapplied = Unapplied::default();
        unapplied.extend(vec![entry]);
        unapplied
    }

    #[test]
    fn used_up_budget_blocks_only_a_follower_beyond_its_guaranteed_bytes() {
        let fixture = Fixture::new();
        fixture.leader().meta.unwrap().set_backlog_budget(0);

        assert!(!waiting(GUARANTEED_BYTES - 1).blocks_rounds(&fixture.follower()));
        assert!(waiting(GUARANTEED_BYTES).blocks_rounds(&fixture.follower()));
        assert!(!waiting(GUARANTEED_BYTES).blocks_rounds(&fixture.leader()));
    }

    #[test]
    fn replica_without_an_sst_drops_its_entries_and_so_blocks_no_snapshot() {
        let fixture = Fixture::new();
        let facts = Facts {
            has_pending_snapshot: true,
            ..fixture.follower()
        };

        let mut unapplied = waiting(1);
        assert!(unapplied.blocks_rounds(&facts));

        unapplied.stall_ingest(&facts, IngestStall::MissingSst("gone".to_owned()));
        assert!(unapplied.lacks_sst());
        assert!(!unapplied.blocks_rounds(&facts));
    }
}
