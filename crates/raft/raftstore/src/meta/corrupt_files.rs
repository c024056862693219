//! The corrupt SSTs of a store, and the replicas that they affect.

use std::collections::BTreeSet;

use engine_traits::{Cf, CorruptFile};
use txn_types::KeyRange;

use super::StoreMeta;

/// No region has this id, so a search that excludes it finds every claim.
const NO_REGION: u64 = 0;

/// Returns the keys whose replicas depend on `file`, or `None` if it holds only local keys.
fn affected_range(file: &CorruptFile) -> Option<KeyRange> {
    // The raft column family holds the states of all replicas.
    if file.cf == Cf::Raft {
        return Some(KeyRange::new(b"", b""));
    }
    if file.range.end.as_slice() <= keys::DATA_MIN_KEY {
        return None;
    }

    // A bound that is no data key lies beyond all regions, and becomes unbounded.
    let start = keys::origin_key(&file.range.start).unwrap_or_default();
    let end = keys::origin_key(&file.range.end).unwrap_or_default();
    Some(KeyRange::new(start, end))
}

impl StoreMeta {
    /// Records the corrupt SSTs that the engine lists now, and logs the changes.
    pub(crate) fn set_corrupt_files(&self, files: Vec<CorruptFile>) {
        let mut known = self.corrupt_files.lock();

        for file in files.iter().filter(|file| !known.contains(file)) {
            tracing::error!(file = file.name, cf = %file.cf, "SST is corrupt; check the disk");
        }
        for file in known.iter().filter(|file| !files.contains(file)) {
            tracing::info!(file = file.name, "corrupt SST is deleted");
        }
        *known = files;
    }

    pub(crate) fn corrupt_files(&self) -> Vec<CorruptFile> {
        self.corrupt_files.lock().clone()
    }

    /// Returns the regions whose replicas on this store may have data in `file`.
    pub(crate) fn regions_affected_by(&self, file: &CorruptFile) -> Vec<u64> {
        affected_range(file).map_or_else(Vec::new, |range| self.overlapping(NO_REGION, &range))
    }

    /// Returns the regions whose replicas on this store may have data in a corrupt SST.
    pub fn regions_with_corrupt_files(&self) -> BTreeSet<u64> {
        let files = self.corrupt_files();

        files
            .iter()
            .flat_map(|file| self.regions_affected_by(file))
            .collect()
    }

    /// Returns whether a replica of `range` would depend on a corrupt SST.
    pub(crate) fn overlaps_corrupt_file(&self, range: &KeyRange) -> bool {
        let starts_before_end =
            |left: &KeyRange, right: &KeyRange| right.end.is_empty() || left.start < right.end;

        let files = self.corrupt_files.lock();
        let mut affected = files.iter().filter_map(affected_range);
        affected.any(|file| starts_before_end(&file, range) && starts_before_end(range, &file))
    }

    /// Returns the number of replicas that are quarantined or overlap a corrupt SST. It is at least
    /// 1 until the last such SST is deleted, so that health checks keep naming the store.
    pub fn corrupt_replica_count(&self) -> usize {
        let files = self.corrupt_files();
        let mut regions = self.regions.lock().quarantined.clone();
        for file in &files {
            regions.extend(self.regions_affected_by(file));
        }

        if files.is_empty() {
            regions.len()
        } else {
            regions.len().max(1)
        }
    }
}
