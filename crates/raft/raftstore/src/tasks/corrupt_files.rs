//! Deletes corrupt SSTs that no replica overlaps any more.

use std::slice;
use std::sync::Arc;

use engine_traits::{Cf, CorruptFile, KvEngine, Result, WriteBatch as _, WriteOptions};

use super::JobResult;
use crate::StoreMeta;

pub(crate) struct DeleteCorruptFiles {
    pub(crate) files: Vec<CorruptFile>,
    pub(crate) meta: Arc<StoreMeta>,
    /// The value of the only local key that shares SSTs with the data of regions.
    pub(crate) store_ident: Option<Vec<u8>>,
}

impl DeleteCorruptFiles {
    /// The store repeats the task for as long as the engine lists a file.
    pub(super) fn run(self, engine: &impl KvEngine) -> JobResult {
        for file in &self.files {
            if let Err(error) = self.delete(engine, file) {
                tracing::warn!(file = file.name, %error, "failed to delete a corrupt SST");
            }
        }
        JobResult::CorruptFilesDeleted
    }

    fn delete(&self, engine: &impl KvEngine, file: &CorruptFile) -> Result<()> {
        // A restore claims its range before it latches it. So either its claim is visible here, or
        // it writes after the deletion.
        let _latch = engine.range_latches().latch(slice::from_ref(&file.range));
        if !self.meta.regions_affected_by(file).is_empty() {
            return Ok(());
        }

        // The first reset covers a crash after the deletion. The second is needed if a compaction
        // has meanwhile moved the first into one of the deleted files.
        self.reset_range(engine, file)?;
        let deleted = engine.delete_corrupt_file(file);
        self.reset_range(engine, file)?;
        deleted
    }

    /// Writes again what the deleted files may hold: the tombstones that hide older data in the
    /// range, and the store's identity.
    fn reset_range(&self, engine: &impl KvEngine, file: &CorruptFile) -> Result<()> {
        let mut batch = engine.write_batch();
        batch.delete_range(file.cf, &file.range.start, &file.range.end);
        if let Some(store_ident) = &self.store_ident {
            batch.put(Cf::Default, keys::STORE_IDENT_KEY, store_ident);
        }
        engine.write(batch, &WriteOptions::SYNCED)
    }
}
