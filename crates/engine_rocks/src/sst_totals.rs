//! RocksDB properties that visit every SST, cached until the set of SSTs changes.
//!
//! They are read each second and for each region, which would take time for regions times files.

use engine_traits::Cf;
use parking_lot::Mutex;
use rocksdb::properties::{
    CURRENT_SUPER_VERSION_NUMBER, ESTIMATE_TABLE_READERS_MEM, LIVE_SST_FILES_SIZE, PropName,
};

use crate::database::Database;

/// The properties that visit every SST.
#[cfg(test)]
pub(crate) const SCANNING_PROPERTIES: [&PropName; 2] =
    [LIVE_SST_FILES_SIZE, ESTIMATE_TABLE_READERS_MEM];

/// The value for each column family, with the super version that it belongs to.
type Cached = [Mutex<Option<(u64, u64)>>; Cf::ALL.len()];

#[derive(Default)]
pub(crate) struct SstTotals {
    file_bytes: Cached,
    reader_bytes: Cached,
}

impl Database {
    /// Returns the bytes of the live SSTs of `cf`.
    pub(crate) fn live_file_bytes(&self, cf: Cf) -> u64 {
        self.total(&self.sst_totals.file_bytes, cf, LIVE_SST_FILES_SIZE)
    }

    /// Returns the memory of the open SSTs of `cf`, as of the last flush or compaction.
    pub(crate) fn table_reader_bytes(&self, cf: Cf) -> u64 {
        self.total(
            &self.sst_totals.reader_bytes,
            cf,
            ESTIMATE_TABLE_READERS_MEM,
        )
    }

    fn total(&self, cached: &Cached, cf: Cf, name: &PropName) -> u64 {
        // Read before the value, so that a change in between causes another read.
        let version = self.property(cf, CURRENT_SUPER_VERSION_NUMBER);
        let mut cached = cached[cf.index()].lock();
        match cached.filter(|(of, _)| *of >= version) {
            Some((_, value)) => value,
            None => cached.insert((version, self.property(cf, name))).1,
        }
    }
}
