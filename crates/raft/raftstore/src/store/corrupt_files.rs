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
use txn_types::KeyRange;

use super::{PeerTable, Shard};
use crate::StoreMeta;
use crate::peer::Peer;
use crate::tasks::{DeleteCorruptFiles, Job};

/// The shard that polls the engine for corrupt files, and deletes them.
const HEALING_SHARD: usize = 0;

/// A shard's state for deleting corrupt files.
pub(super) struct FileHealing {
    shard: Shard,
    /// The value of [`keys::STORE_IDENT_KEY`], read at the start because its block may be the one
    /// that becomes corrupt.
    store_ident: Option<Vec<u8>>,
    /// Whether a [`DeleteCorruptFiles`] task is in flight.
    is_deleting: bool,
}

impl FileHealing {
    pub(super) fn new(shard: &Shard, engine: &impl KvEngine) -> engine_traits::Result<Self> {
        Ok(FileHealing {
            shard: shard.clone(),
            store_ident: engine.get(Cf::Default, keys::STORE_IDENT_KEY)?,
            is_deleting: false,
        })
    }

    /// Tells the peers that overlap a corrupt file. Returns the job that deletes the files which no
    /// replica overlaps any more.
    pub(super) fn tick<E: KvEngine>(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        engine: &E,
        now: Instant,
    ) -> Option<Job<E>> {
        let meta = self.shard.meta();
        let is_healing_shard = self.shard.index() == HEALING_SHARD;

        if is_healing_shard {
            meta.set_corrupt_files(engine.corrupt_files());
        }

        let mut unused = Vec::new();
        for file in meta.corrupt_files() {
            let regions = meta.regions_affected_by(&file);
            for region_id in &regions {
                if let Some(peer) = peers.wake(*region_id) {
                    peer.report_corrupt_data(now);
                }
            }

            if regions.is_empty() && file.cf != Cf::Raft {
                unused.push(file);
            }
        }

        if !is_healing_shard || unused.is_empty() || self.is_deleting {
            return None;
        }

        self.is_deleting = true;
        Some(Job::DeleteCorruptFiles(DeleteCorruptFiles {
            files: unused,
            meta: meta.clone(),
            store_ident: self.store_ident.clone(),
        }))
    }

    pub(super) fn deletion_done(&mut self) {
        self.is_deleting = false;
    }
}

/// Returns whether a snapshot of `range` for `replica` must wait until a corrupt file is deleted. A
/// replica that has data still takes snapshots, because its region may need it for a quorum.
pub(super) fn delays_snapshot(
    meta: &StoreMeta,
    replica: Option<&Peer<impl RaftLog>>,
    range: &KeyRange,
) -> bool {
    let has_data = replica.is_some_and(Peer::is_initialized);

    !has_data && meta.overlaps_corrupt_file(range)
}
