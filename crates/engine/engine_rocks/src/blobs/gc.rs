//! Turns RocksDB's garbage collection of blob files on and off.
//!
//! RocksDB deletes a blob file when no SST points into it. Its GC gets there by relocating the live
//! blobs of the oldest files, and does that in every compaction, even if there is no garbage. SSTs
//! with blobs are small and span many keys, so a load would copy its data over and over.
//!
//! So the GC runs only from when a quarter of the blob files is garbage until a seventh is. In the
//! worst case it then copies six bytes of blobs for each byte that it frees. Large SSTs make it
//! start later, because it may rewrite them too. On a disk with less free space than garbage it
//! starts earlier, and may copy more. So it does while the store rejects writes.

use engine_traits::{BlobGc, Cf, Result, SpaceNeed};
use parking_lot::Mutex;

use super::{age_cutoff_for, live_files, space_to_relocate};
use crate::database::Database;
use crate::disk_full;
use crate::error::from_rocks;

/// Less garbage than this is never collected.
const GARBAGE_BYTES_MIN: u64 = 4 << 20;
/// The GC starts when there are fewer live bytes than this for each byte of garbage. Together
/// with the garbage that no compaction has found yet, the files should stay below 1.5 times the
/// live data.
const LIVE_PER_GARBAGE: u64 = 3;
/// The same on a full disk.
const LIVE_PER_GARBAGE_MAX: u64 = 32;
/// One more byte of garbage is tolerated for this many bytes of SSTs. That is less than for live
/// blobs, because SSTs have garbage of their own.
const SST_BYTES_PER_GARBAGE: u64 = 12;

/// The bytes of the oldest files from which compactions relocate blobs. Such a compaction keeps
/// others from its key range, so it must not take long.
const BATCH_BYTES: u64 = 1 << 30;
/// The old files stay until their last blob has moved, so a batch may take only this fraction of
/// the free space.
const FREE_SPACE_DIVISOR: u64 = 4;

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
    pub(crate) fn adjust(&self, database: &Database, need: SpaceNeed) -> Result<BlobGc> {
        let mut setting = self.0.lock();

        let file_sizes: Vec<u64> = live_files(database.db()).into_values().collect();
        let space = Space::measure(database, &file_sizes, need)?;
        let wanted = match space.and_then(|space| space.batch_bytes_after(*setting)) {
            Some(batch_bytes) => Setting::On {
                age_cutoff: age_cutoff(&file_sizes, batch_bytes),
            },
            None => Setting::Off,
        };

        if wanted != *setting {
            // A change of options makes RocksDB forget a failed write to its manifest. It would
            // then delete files that the manifest may name. Meanwhile no compaction runs.
            if database.check_is_writable().is_err() {
                return Ok(BlobGc::Running);
            }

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
    let age_cutoff = match setting {
        Setting::Off => 0.0,
        Setting::On { age_cutoff } => age_cutoff,
    };
    let age_cutoff = age_cutoff.to_string();
    let is_enabled = (setting != Setting::Off).to_string();

    let options = [
        ("enable_blob_garbage_collection", is_enabled.as_str()),
        ("blob_garbage_collection_age_cutoff", age_cutoff.as_str()),
        // RocksDB starts compactions for the oldest files even if the garbage is in younger ones.
        ("blob_garbage_collection_force_threshold", "0"),
    ];
    let changed = database
        .db()
        .set_options_cf(database.cf(Cf::Default), &options);
    changed.map_err(|error| from_rocks(&error))
}

/// Returns the fraction of the files that selects the oldest files up to `batch_bytes`, and at
/// least one. RocksDB counts files, which have very different sizes.
fn age_cutoff(file_sizes: &[u64], batch_bytes: u64) -> f64 {
    let mut total_bytes = 0;
    let mut fitting_files: u64 = 0;
    for size in file_sizes {
        total_bytes += size;
        if total_bytes > batch_bytes {
            break;
        }
        fitting_files += 1;
    }

    age_cutoff_for(fitting_files.max(1), file_sizes.len() as u64)
}

/// The space of the default column family, and of its disk.
#[derive(Clone, Copy)]
struct Space {
    file_bytes: u64,
    /// The bytes of the blobs that SSTs point to.
    live_bytes: u64,
    sst_bytes: u64,
    largest_file_bytes: u64,
    free_bytes: u64,
    need: SpaceNeed,
}

impl Space {
    /// Returns `None` if there is nothing to collect, or if the GC cannot run now.
    fn measure(database: &Database, file_sizes: &[u64], need: SpaceNeed) -> Result<Option<Space>> {
        // Read before the SSTs, so that a flush in between does not look like garbage.
        let file_bytes = database.live_blob_bytes(Cf::Default);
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
            file_bytes,
            live_bytes,
            sst_bytes: database.live_sst_bytes(Cf::Default),
            largest_file_bytes: file_sizes.iter().copied().max().unwrap_or(0),
            free_bytes: disk_full::free_bytes(database.path()),
            need,
        }))
    }

    /// Returns how many bytes of files the GC should work on, or `None` if it should be off.
    fn batch_bytes_after(&self, current: Setting) -> Option<u64> {
        let spare_bytes = match self.need {
            SpaceNeed::Normal => self.free_bytes,
            SpaceNeed::Urgent => 0,
        };

        let earliest = (self.live_bytes + self.sst_bytes) / LIVE_PER_GARBAGE_MAX;
        let latest = self.live_bytes / LIVE_PER_GARBAGE + self.sst_bytes / SST_BYTES_PER_GARBAGE;
        let start_at = spare_bytes.clamp(earliest, latest);
        let tolerated = match current {
            Setting::Off => start_at,
            Setting::On { .. } => start_at / 2,
        };

        let garbage = self.file_bytes.saturating_sub(self.live_bytes);
        if garbage <= tolerated.max(GARBAGE_BYTES_MIN) {
            return None;
        }

        // Even the smallest batch, one file, must not fill the disk.
        if self.free_bytes < space_to_relocate(self.live_bytes.min(self.largest_file_bytes)) {
            return None;
        }

        // A batch is at least as large as the SSTs that may be rewritten for it.
        let usable_bytes = self.free_bytes / FREE_SPACE_DIVISOR;
        Some(BATCH_BYTES.max(self.sst_bytes).min(usable_bytes))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::blobs::FILE_BYTES;

    const GIB: u64 = 1 << 30;
    const RUNNING: Setting = Setting::On { age_cutoff: 1.0 };

    /// 100 GiB of live blobs beside `garbage_gib`.
    fn space(garbage_gib: u64, free_bytes: u64) -> Space {
        Space {
            file_bytes: (100 + garbage_gib) * GIB,
            live_bytes: 100 * GIB,
            sst_bytes: 0,
            largest_file_bytes: FILE_BYTES,
            free_bytes,
            need: SpaceNeed::Normal,
        }
    }

    #[test_case(33, Setting::Off => false)]
    #[test_case(34, Setting::Off => true)]
    #[test_case(17, RUNNING => true)]
    #[test_case(16, RUNNING => false)]
    fn runs_from_a_quarter_down_to_a_seventh(garbage_gib: u64, current: Setting) -> bool {
        let space = space(garbage_gib, 1_000 * GIB);
        space.batch_bytes_after(current).is_some()
    }

    #[test_case(10, 20 * GIB => None; "more free space than garbage")]
    #[test_case(10, 8 * GIB => Some(GIB); "less free space than garbage")]
    #[test_case(10, GIB => Some(GIB / 4); "a smaller batch")]
    #[test_case(3, GIB => None; "too little to gain")]
    #[test_case(10, 2 * FILE_BYTES => Some(FILE_BYTES / 2); "room for one file")]
    #[test_case(10, FILE_BYTES => None; "no room for a file")]
    fn starts_earlier_on_a_full_disk(garbage_gib: u64, free_bytes: u64) -> Option<u64> {
        space(garbage_gib, free_bytes).batch_bytes_after(Setting::Off)
    }

    #[test]
    fn starts_earlier_on_a_large_disk_if_the_store_has_used_up_its_capacity() {
        let space = Space {
            need: SpaceNeed::Urgent,
            ..space(10, 1_000 * GIB)
        };
        assert_eq!(space.batch_bytes_after(Setting::Off), Some(BATCH_BYTES));
    }

    #[test_case(100 => false; "little garbage is not worth rewriting many SSTs")]
    #[test_case(125 => true; "an eighth of the data is")]
    fn starts_later_beside_large_ssts(garbage_gib: u64) -> bool {
        let space = Space {
            sst_bytes: 900 * GIB,
            ..space(garbage_gib, 1_000 * GIB)
        };
        space.batch_bytes_after(Setting::Off).is_some()
    }

    #[test_case(&[100, 100, 100, 1, 1, 1, 1] => 2)]
    #[test_case(&[1, 1, 1, 1, 100, 100, 100] => 6)]
    #[test_case(&[500, 1, 1] => 1)]
    #[test_case(&[1, 1] => 2)]
    fn cutoff_selects_the_oldest_files_that_fit(file_sizes: &[u64]) -> u64 {
        let file_count = file_sizes.len() as u64;

        (age_cutoff(file_sizes, 250) * file_count as f64) as u64
    }
}
