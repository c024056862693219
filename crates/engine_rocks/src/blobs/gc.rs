//! Turns RocksDB's garbage collection of blob files on and off.
//!
//! RocksDB deletes a blob file when no SST points into it. Its GC gets there by relocating the live
//! blobs of the oldest files, and does that in every compaction, even if there is no garbage. SSTs
//! with blobs are small and span many keys, so a load would copy its data over and over.
//!
//! So the GC runs only from when a third of the column family is garbage until a fifth is. In the
//! worst case it then copies four bytes for each byte that it frees.

use engine_traits::internal::BlobGc;
use engine_traits::{Cf, Result};
use parking_lot::Mutex;

use super::{FILE_BYTES, file_bytes, file_count};
use crate::database::Database;
use crate::disk_full;
use crate::error::from_rocks;

/// Less garbage than this is never collected.
const GARBAGE_BYTES_MIN: u64 = 4 << 20;
/// The GC starts when there are fewer live bytes than this for each byte of garbage.
const LIVE_PER_GARBAGE_AT_START: u64 = 2;
const LIVE_PER_GARBAGE_AT_STOP: u64 = 4;

/// The bytes of the oldest files from which compactions relocate blobs. Such a compaction keeps
/// others from its key range, so it must not take long.
const BATCH_BYTES: u64 = 1 << 30;
/// The old files stay until their last blob has moved, so a batch gets only part of the free space.
const FREE_SPACE_PER_BATCH: u64 = 4;

/// What RocksDB has last been told.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Setting {
    #[default]
    Off,
    /// It relocates the blobs of this fraction of the files.
    On { age_cutoff: f64 },
}

#[derive(Default)]
pub(crate) struct BlobGcSwitch(Mutex<Setting>);

impl BlobGcSwitch {
    /// Measures the garbage, and turns the GC on or off accordingly.
    pub(crate) fn adjust(&self, database: &Database) -> Result<BlobGc> {
        let mut setting = self.0.lock();

        let wanted = match Space::measure(database)? {
            Some(space) => space.setting_after(*setting),
            None => Setting::Off,
        };
        if wanted != *setting {
            // RocksDB applies the options even if it then fails to write them to its options file.
            *setting = wanted;
            apply(database, wanted)?;
        }

        Ok(match wanted {
            Setting::Off => BlobGc::Idle,
            Setting::On { .. } => BlobGc::Running,
        })
    }
}

fn apply(database: &Database, setting: Setting) -> Result<()> {
    let (is_enabled, age_cutoff) = match setting {
        Setting::Off => (false, 0.0),
        Setting::On { age_cutoff } => (true, age_cutoff),
    };

    let options = [
        ("enable_blob_garbage_collection", &*is_enabled.to_string()),
        (
            "blob_garbage_collection_age_cutoff",
            &*age_cutoff.to_string(),
        ),
        // RocksDB starts compactions for the oldest files even if the garbage is in younger ones.
        ("blob_garbage_collection_force_threshold", "0"),
    ];
    let changed = database
        .db()
        .set_options_cf(database.cf(Cf::Default), &options);
    changed.map_err(|error| from_rocks(&error))
}

/// The space of the default column family, and of its disk.
#[derive(Clone, Copy)]
struct Space {
    file_count: u64,
    file_bytes: u64,
    /// The bytes of the blobs that SSTs point to.
    live_bytes: u64,
    sst_bytes: u64,
    free_bytes: u64,
}

impl Space {
    /// Returns `None` if there is nothing to collect, or if the GC cannot run now.
    fn measure(database: &Database) -> Result<Option<Space>> {
        // Read before the SSTs, so that a flush in between does not look like garbage.
        let file_count = file_count(database);
        let file_bytes = file_bytes(database);
        if file_bytes <= GARBAGE_BYTES_MIN {
            return Ok(None);
        }

        // A compaction that meets the corruption fails, and level 0 would grow behind it.
        let corrupt_files = database.corrupt_files.as_ref();
        if corrupt_files.is_some_and(|files| !files.is_empty()) {
            return Ok(None);
        }

        // RocksDB's own count of garbage misses the SSTs that are deleted unread.
        let mut live_bytes = 0;
        for sst in database.sst_indexes.get(database, Cf::Default)?.all() {
            let Some(properties) = sst.properties(database) else {
                return Ok(None);
            };
            live_bytes += properties.blobs.as_ref().map_or(0, |blobs| blobs.bytes);
        }

        Ok(Some(Space {
            file_count,
            file_bytes,
            live_bytes,
            sst_bytes: database.live_sst_bytes(Cf::Default),
            free_bytes: disk_full::free_bytes(database.path()),
        }))
    }

    fn setting_after(&self, current: Setting) -> Setting {
        let live_per_garbage = match current {
            Setting::Off => LIVE_PER_GARBAGE_AT_START,
            Setting::On { .. } => LIVE_PER_GARBAGE_AT_STOP,
        };

        // The SSTs count as live data, because the GC may have to rewrite all of them.
        let tolerated = (self.live_bytes + self.sst_bytes) / live_per_garbage;
        let garbage = self.file_bytes.saturating_sub(self.live_bytes);
        if garbage <= tolerated.max(GARBAGE_BYTES_MIN) {
            return Setting::Off;
        }

        let usable_bytes = self.free_bytes / FREE_SPACE_PER_BATCH;
        if usable_bytes < self.live_bytes.min(FILE_BYTES) {
            return Setting::Off;
        }

        // A batch is at least as large as the SSTs that may be rewritten for it.
        let batch_bytes = BATCH_BYTES.max(self.sst_bytes).min(usable_bytes);
        let batches = (self.file_bytes / batch_bytes.max(1)).min(self.file_count);

        // Rounding to a power of two keeps the options from changing with every flush.
        let batches = 1_u64 << batches.max(1).ilog2();
        Setting::On {
            age_cutoff: 1.0 / batches as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const GIB: u64 = 1 << 30;
    const RUNNING: Setting = Setting::On { age_cutoff: 1.0 };

    /// 100 GiB of live blobs beside `garbage_gib`, on a large disk.
    fn space(garbage_gib: u64) -> Space {
        let file_bytes = (100 + garbage_gib) * GIB;
        Space {
            file_count: file_bytes / FILE_BYTES,
            file_bytes,
            live_bytes: 100 * GIB,
            sst_bytes: 0,
            free_bytes: 1_000 * GIB,
        }
    }

    #[test_case(50, Setting::Off => false)]
    #[test_case(51, Setting::Off => true)]
    #[test_case(26, RUNNING => true)]
    #[test_case(25, RUNNING => false)]
    fn runs_from_a_third_down_to_a_fifth(garbage_gib: u64, current: Setting) -> bool {
        space(garbage_gib).setting_after(current) != Setting::Off
    }

    #[test_case(1_000 * GIB => Setting::On { age_cutoff: 1.0 / 128.0 })]
    #[test_case(GIB => Setting::On { age_cutoff: 1.0 / 512.0 })]
    #[test_case(FILE_BYTES => Setting::Off)]
    fn batch_fits_into_the_free_space(free_bytes: u64) -> Setting {
        let space = Space {
            free_bytes,
            ..space(100)
        };
        space.setting_after(Setting::Off)
    }

    #[test]
    fn few_blobs_are_not_worth_rewriting_many_ssts() {
        let space = Space {
            sst_bytes: 1_000 * GIB,
            ..space(100)
        };
        assert_eq!(space.setting_after(Setting::Off), Setting::Off);
    }
}
