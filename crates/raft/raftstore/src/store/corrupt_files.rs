//! Heals a store that has a corrupt SST.
//!
//! 1. The engine records the file, whichever read or compaction has met it.
//! 2. Each replica that overlaps the file asks its leader for a quarantine (`peer::corrupt_data`),
//!    and PD removes the quarantined ones.
//! 3. The engine deletes files only by key range, so the range must be free of replicas all at
//!    once. The store reports itself as busy, and accepts no new replica in the range.
//! 4. When the last replica is destroyed, a task deletes the file. PD then adds replicas again.
//!
//! A file of the raft column family is never deleted, because it may hold the tombstones of
//! replicas. Its store loses all replicas, and must be replaced.

use engine_traits::{Cf, KvEngine};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::meta::KeyRange;
use crate::tasks::{DeleteCorruptFiles, Job};

/// The shard that polls the engine for corrupt files, and deletes them.
const HEALING_SHARD: usize = 0;

/// A shard's state for deleting corrupt files.
#[derive(Clone)]
pub(super) struct FileHealing {
    /// The value of [`keys::STORE_IDENT_KEY`], read at the start because its block may be the one
    /// that becomes corrupt.
    store_ident: Option<Vec<u8>>,
    /// Whether a [`DeleteCorruptFiles`] task is in flight.
    pub(super) is_deleting: bool,
}

impl FileHealing {
    pub(super) fn new(engine: &impl KvEngine) -> engine_traits::Result<Self> {
        Ok(FileHealing {
            store_ident: engine.get(Cf::Default, keys::STORE_IDENT_KEY)?,
            is_deleting: false,
        })
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    pub(super) fn tick_corrupt_files(&mut self, now: Instant) {
        if self.shard == HEALING_SHARD {
            self.meta.set_corrupt_files(self.engine.corrupt_files());
        }

        let mut unused = Vec::new();
        for file in self.meta.corrupt_files() {
            let regions = self.meta.regions_affected_by(&file);
            for region_id in &regions {
                if let Some(peer) = self.wake(*region_id) {
                    peer.report_corrupt_data(now);
                }
            }
            if regions.is_empty() && file.cf != Cf::Raft {
                unused.push(file);
            }
        }

        if self.shard == HEALING_SHARD && !unused.is_empty() && !self.file_healing.is_deleting {
            self.file_healing.is_deleting = true;
            self.pipeline
                .submit(Job::DeleteCorruptFiles(DeleteCorruptFiles {
                    files: unused,
                    meta: self.meta.clone(),
                    store_ident: self.file_healing.store_ident.clone(),
                }));
        }
    }

    /// Returns whether a snapshot of `range` must wait until a corrupt file is deleted. A replica
    /// that has data still takes snapshots, because its region may need it for a quorum.
    pub(super) fn snapshot_waits_for_healing(&self, region_id: u64, range: &KeyRange) -> bool {
        let has_data = self
            .peer(region_id)
            .is_some_and(|peer| peer.is_initialized());
        !has_data && self.meta.overlaps_corrupt_file(range)
    }
}
