//! Reclaims the space of old entries.
//!
//! raft-engine deletes its oldest files after rewriting their live data. This module adds three
//! guarantees:
//!
//! 1. **Nothing reappears.** raft-engine forgets which regions were removed if it fails to rewrite
//!    their tombstones, so they would reappear after the next purge and a restart. They are
//!    therefore remembered until the tombstones are rewritten, and removed again after a failure.
//!    Where that is impossible, their old data is dropped from the rewrite queue instead.
//! 2. **No panic.** A purge looks up entries, rewrites them and updates their locations. It panics
//!    if the end of a log was truncated meanwhile. A write that truncates therefore waits for the
//!    purge; appends and ordinary compactions do not.
//! 3. **No file is deleted while a write to it is in flight.** raft-engine appends a batch, syncs
//!    it, and only then indexes it. Its ordinary purge spares the files of such writes, but its
//!    forced rewrite deletes every file that the index does not refer to. See
//!    [`DiskLog::rewrite_append_queue`].

use std::collections::BTreeSet;
use std::fs;

use parking_lot::MutexGuard;
use raft_engine::Command;
use raft_engine::internals::LogQueue;

use super::directory::Queue;
use super::encode::STORE;
use super::size_limit::Remedy;
use super::{DiskLog, caught, write_error};
use crate::{Durability, Error, RaftLog as _, Result};

/// The key whose record keeps a forced rewrite from deleting its file and all later ones.
const PIN_KEY: &[u8] = b"pin";
/// The step of raft-engine's forced rewrite that rewrites the tombstones of removed regions.
const TOMBSTONE_STEP: u64 = 1;
/// A watermark below all files, with which a forced rewrite does not rotate the active file.
const BEFORE_FIRST_FILE: u64 = 0;

/// The state kept between purges. Its lock is held by each purge, and by any operation that must
/// exclude one.
#[derive(Default)]
pub(super) struct Purge {
    /// The removed regions whose tombstones are not rewritten yet. `None` before the first rewrite,
    /// because regions may have been removed before the log was opened.
    removed: Option<BTreeSet<u64>>,
    /// Whether a failed purge may have forgotten tombstones. No file of the append queue, which has
    /// the only record of those removals, may be deleted while this is set.
    may_have_lost_tombstones: bool,
    /// Whether the blank must be rewritten: see [`last_block`](super::last_block).
    pub(super) may_have_moved_blank: bool,
}

impl Purge {
    /// Returns the state of a newly opened log.
    pub(super) fn unknown() -> Self {
        Purge {
            may_have_moved_blank: true,
            ..Purge::default()
        }
    }

    fn has_pending_tombstones(&self) -> bool {
        !self.removed.as_ref().is_some_and(BTreeSet::is_empty)
    }

    pub(super) fn remember_removed(&mut self, regions: Vec<u64>) {
        if let Some(removed) = &mut self.removed {
            removed.extend(regions);
        }
    }
}

impl DiskLog {
    /// Waits for a running purge, and excludes the next one.
    pub(super) fn no_purge(&self) -> MutexGuard<'_, Purge> {
        self.shared.purge.lock()
    }

    /// Deletes files if the log exceeds the purge threshold. Returns the regions that should be
    /// compacted.
    pub(super) fn purge(&self) -> Result<Vec<u64>> {
        let mut size_limit = self.shared.size_limit.lock();
        let suspends_copies =
            size_limit.suspends_copies(self.disk_usage(), self.rewrite_queue_bytes());

        let mut regions = self.purge_by(|purge| {
            if suspends_copies {
                return Ok(Vec::new());
            }

            if self.shared.engine.get_used_size() as u64 > self.shared.purge_threshold {
                self.rewrite_tombstones(purge)?;

                // If a write to an old file were indexed during the purge, raft-engine would take
                // its copy of the previous Raft state for a copy of the new one.
                self.wait_for_writes_in_flight();
            }

            let purged = self.write_or_stop(|| self.shared.engine.purge_expired_files());
            purged?.map_err(write_error)
        })?;

        let used_bytes = self.disk_usage();
        match size_limit.check(self, used_bytes) {
            Remedy::None => {}
            Remedy::Compact(region_ids) => regions.extend(region_ids),
            Remedy::Rewrite => {
                self.rewrite()?;

                // The append queue now has only what was written during the rewrite.
                size_limit.rewritten(used_bytes, self.rewrite_queue_bytes());
            }
        }

        regions.retain(|id| *id != STORE);
        regions.sort_unstable();
        regions.dedup();
        Ok(regions)
    }

    fn rewrite_queue_bytes(&self) -> u64 {
        let files = fs::read_dir(&self.shared.directory).into_iter().flatten();

        files
            .flatten()
            .filter(|file| matches!(Queue::of(&file.path()), Some((Queue::Kept, _))))
            .filter_map(|file| file.metadata().ok())
            .map(|metadata| metadata.len())
            .sum()
    }

    /// Rewrites all live data, and deletes all older files.
    pub(super) fn rewrite(&self) -> Result<()> {
        self.purge_by(|purge| {
            self.rewrite_tombstones(purge)?;

            // In this order, each entry is copied once.
            let manager = self.shared.engine.purge_manager();
            self.run_forced(|| manager.must_rewrite_rewrite_queue())?;
            self.rewrite_append_queue()
        })
    }

    /// Moves the live data of the append queue to the rewrite queue, while appends continue.
    fn rewrite_append_queue(&self) -> Result<()> {
        let engine = &self.shared.engine;
        let manager = engine.purge_manager();

        // raft-engine rotates the active file only as the beginning of a forced rewrite.
        let (_, watermark) = engine.file_span(LogQueue::Append);
        self.run_forced(|| manager.must_rewrite_append_queue(None, Some(TOMBSTONE_STEP)))?;

        // The pin is above the watermark, so it is not rewritten. It protects every later write.
        let mut pin = raft_engine::LogBatch::default();
        pin.put(STORE, PIN_KEY.to_vec(), Vec::new())
            .map_err(write_error)?;
        self.commit(&mut pin, Durability::Buffered)?;

        // Every earlier write is protected by the index once it has completed.
        self.wait_for_writes_in_flight();

        self.run_forced(|| manager.must_rewrite_append_queue(Some(watermark), None))
    }

    fn wait_for_writes_in_flight(&self) {
        drop(self.shared.writes_in_flight.write());
    }

    /// Rewrites the tombstones ahead of the entries. If the much larger copy of the entries then
    /// fills the disk, no removal is forgotten, and the purge can simply be repeated.
    fn rewrite_tombstones(&self, purge: &mut Purge) -> Result<()> {
        if !purge.has_pending_tombstones() {
            return Ok(());
        }

        // A tombstone in the rewrite queue deletes only the entries in that queue. If a crash then
        // lost the removal in the append queue, the later entries would remain alone.
        self.sync()?;

        let manager = self.shared.engine.purge_manager();
        self.run_forced(|| {
            manager.must_rewrite_append_queue(Some(BEFORE_FIRST_FILE), Some(TOMBSTONE_STEP));
        })?;

        purge.removed = Some(BTreeSet::new());
        Ok(())
    }

    /// Runs a forced rewrite, in which raft-engine panics on every error. A full disk is temporary;
    /// any other error stops all writes.
    fn run_forced(&self, rewrite: impl FnOnce()) -> Result<()> {
        let times_full = self.shared.disk.times_full();

        caught(rewrite).map_err(|error| {
            if self.shared.disk.times_full() > times_full {
                return Error::Full("no space to rewrite the Raft log".to_owned());
            }

            self.shared.disk.fail(error.to_string());
            error
        })
    }

    fn purge_by<T>(&self, run: impl FnOnce(&mut Purge) -> Result<T>) -> Result<T> {
        let mut purge = self.no_purge();
        self.check()?;

        // Every rewrite below reads entries, and may move the blank.
        self.own_block(&mut purge)?;
        purge.may_have_moved_blank = true;

        if purge.may_have_lost_tombstones {
            match self.repeatable_removals(&purge) {
                Some(removed) => self.repeat_removals(removed)?,
                None => self.drop_removed_from_rewrite_queue()?,
            }
            purge.may_have_lost_tombstones = false;
        }

        let deleted = self.shared.disk.deleted();
        let purged = run(&mut purge);
        self.check()?;
        if self.shared.disk.deleted() > deleted {
            purge.removed = Some(BTreeSet::new());
        }

        purge.may_have_lost_tombstones = purged.is_err() && purge.has_pending_tombstones();
        purged
    }

    /// Returns the regions that a failed purge may have forgotten. Returns `None` if they are
    /// unknown, or if one has returned since, whose data another removal would delete.
    fn repeatable_removals<'a>(&self, purge: &'a Purge) -> Option<&'a BTreeSet<u64>> {
        let removed = purge.removed.as_ref()?;
        let has_returned = removed.iter().any(|region_id| self.is_used(*region_id));

        (!has_returned).then_some(removed)
    }

    fn repeat_removals(&self, removed: &BTreeSet<u64>) -> Result<()> {
        let mut batch = raft_engine::LogBatch::default();
        for region_id in removed {
            batch.add_command(*region_id, Command::Clean);
        }
        self.commit(&mut batch, Durability::Buffered)
    }

    /// Makes tombstones unnecessary, at the price of a copy of the rewrite queue's live data.
    ///
    /// Only data in that queue can outlive its removal, because the append queue is deleted in
    /// order. The removals are durable first: [`files`](super::files) syncs before each deletion.
    fn drop_removed_from_rewrite_queue(&self) -> Result<()> {
        let manager = self.shared.engine.purge_manager();
        self.run_forced(|| manager.must_rewrite_rewrite_queue())
    }
}
