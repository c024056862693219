//! Guards raft-engine's thread-local cache of the last block of entries read.
//!
//! raft-engine keys that cache by file number and offset, but not by log. A thread that reads
//! several logs in one process, or a reopened log, would get the entries of another log, and a
//! purge would even persist them. So when a thread switches logs, it first reads the *blank*, an
//! entry without bytes. No other block has length 0, so the blank always replaces the cached block.
//! A purge may move the blank into a block with other entries, so it is rewritten when it is needed
//! after a purge.

use std::cell::Cell;

use kvproto_core::eraftpb::Entry;

use super::encode::{Indexed, STORE};
use super::purge::Purge;
use super::{DiskLog, caught, read_error, write_error};
use crate::{Durability, Result};

/// A number that no log has.
const NO_LOG: u64 = 0;

thread_local! {
    /// The number of the log whose block raft-engine keeps for this thread.
    static LAST_READ: Cell<u64> = const { Cell::new(NO_LOG) };
}

impl DiskLog {
    /// Returns whether entries may be read, because this thread has read no log yet or this one
    /// last.
    pub(super) fn claims_block(&self) -> bool {
        let last = LAST_READ.get();
        if last == NO_LOG {
            LAST_READ.set(self.shared.number);
        }
        [NO_LOG, self.shared.number].contains(&last)
    }

    /// Replaces this thread's cached block with one of this log. Holding `purge` excludes purges.
    pub(super) fn own_block(&self, purge: &mut Purge) -> Result<()> {
        if self.claims_block() {
            return Ok(());
        }
        if purge.may_have_moved_blank {
            let mut batch = raft_engine::LogBatch::default();
            let added = batch.add_entries::<Indexed>(STORE, &[Entry::default()]);
            added.map_err(write_error)?;
            self.commit(&mut batch, Durability::Buffered)?;
            purge.may_have_moved_blank = false;
        }
        let read = || self.shared.engine.get_entry::<Indexed>(STORE, 0);
        caught(read)?.map_err(read_error)?;
        LAST_READ.set(self.shared.number);
        Ok(())
    }
}
