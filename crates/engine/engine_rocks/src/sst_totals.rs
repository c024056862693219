//! RocksDB properties that visit every SST, cached until the set of SSTs changes.
//!
//! They are read each second and for each region, which would take time for regions times files.

use engine_traits::Cf;
use parking_lot::Mutex;
use rocksdb::properties::{
    CURRENT_SUPER_VERSION_NUMBER, ESTIMATE_TABLE_READERS_MEM, LIVE_SST_FILES_SIZE,
};

use crate::blobs;
use crate::database::Database;

/// The properties that visit every SST.
#[cfg(test)]
pub(crate) const SCANNING_PROPERTIES: [&rocksdb::properties::PropName; 2] =
    [LIVE_SST_FILES_SIZE, ESTIMATE_TABLE_READERS_MEM];

/// The value for each column family, with the super version that it belongs to.
type Cached = [Mutex<Option<(u64, u64)>>; Cf::ALL.len()];

#[derive(Default)]
pub(crate) struct SstTotals {
    sst_bytes: Cached,
    blob_bytes: Cached,
    reader_bytes: Cached,
}

impl Database {
    /// Returns the bytes of the live SSTs of `cf`.
    pub(crate) fn live_sst_bytes(&self, cf: Cf) -> u64 {
        let read = || self.property(cf, LIVE_SST_FILES_SIZE);
        self.total(&self.sst_totals.sst_bytes, cf, read)
    }

    /// Returns the bytes of the live blob files of `cf`, with their garbage.
    pub(crate) fn live_blob_bytes(&self, cf: Cf) -> u64 {
        match cf {
            Cf::Default => self.total(&self.sst_totals.blob_bytes, cf, || blobs::file_bytes(self)),
            Cf::Lock | Cf::Write | Cf::Raft => 0,
        }
    }

    /// Returns the memory of the open SSTs of `cf`, as of the last flush or compaction.
    pub(crate) fn table_reader_bytes(&self, cf: Cf) -> u64 {
        let read = || self.property(cf, ESTIMATE_TABLE_READERS_MEM);
        self.total(&self.sst_totals.reader_bytes, cf, read)
    }

    fn total(&self, cached: &Cached, cf: Cf, read: impl FnOnce() -> u64) -> u64 {
        // Read before the value, so that a change in between causes another read.
        let version = self.property(cf, CURRENT_SUPER_VERSION_NUMBER);
        let mut cached = cached[cf.index()].lock();
        match cached.filter(|(of, _)| *of >= version) {
            Some((_, value)) => value,
            None => cached.insert((version, read())).1,
        }
    }
}
