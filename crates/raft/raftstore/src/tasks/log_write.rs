//! Writes the log batches of rounds, any number of them with one fsync.

use fail::fail_point;
use kv::metrics::RAFT_LOG_SYNCS;
use raft_log_engine::{Durability, LogBatch, RaftLog};

use super::unless_full;
use crate::Result;

/// The entries and hard states of one round. The writes of a shard must be written in order, and
/// reported to [`Store::log_written`](crate::Store::log_written).
#[derive(Debug)]
pub struct LogWrite(pub(crate) LogBatch);

impl LogWrite {
    /// Returns the payload of the entries in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Writes and syncs `writes` atomically. Returns `false` if the disk is full, in which case
    /// nothing was written and the call can be repeated.
    ///
    /// # Errors
    ///
    /// Fails if the log fails. The process must then exit.
    pub fn write_all<'a>(
        writes: impl IntoIterator<Item = &'a LogWrite>,
        log: &impl RaftLog,
    ) -> Result<bool> {
        let mut all = LogBatch::default();
        for (region_id, change) in writes.into_iter().flat_map(|it| it.0.changes()) {
            // The clone shares the bytes of the entries.
            all.push(*region_id, change.clone());
        }
        write_log(log, all)
    }
}

/// Writes and syncs a batch. Returns `false` if the disk is full.
pub(crate) fn write_log(log: &impl RaftLog, batch: LogBatch) -> Result<bool> {
    if batch.is_empty() {
        return Ok(true);
    }
    let is_written = unless_full(log.write(batch, durability()).map_err(Into::into))?;
    if is_written {
        RAFT_LOG_SYNCS.inc();
    }
    Ok(is_written)
}

/// Returns `Synced`, except in the mutant with which the simulator proves its check.
fn durability() -> Durability {
    fail_point!("raftstore_log_unsynced", |_| Durability::Buffered);
    Durability::Synced
}
