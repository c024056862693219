//! Rewrites all blob files, a few at a time, so that it needs little free space.
//!
//! One pass compacts the whole column family, and relocates the live blobs of the oldest files.
//! RocksDB deletes those files at its end, which makes room for the next pass.

use engine_traits::{Cf, Error, Result};

use super::{age_cutoff_for, compact_range, live_files};
use crate::database::Database;
use crate::disk_full;

const MIB: u64 = 1 << 20;

/// A pass may take this fraction of the free space. The rest is for its SSTs and for other writes.
const FREE_SPACE_DIVISOR: u64 = 3;

/// A pass skips the SSTs that another compaction writes meanwhile, so it may free no file.
const FRUITLESS_PASSES_MAX: u32 = 10;

/// Moves every live blob, to a new file or into an SST.
pub(crate) fn rewrite_all(database: &Database) -> Result<()> {
    let mut old_files = live_files(database.db());
    let mut file_count = old_files.len();
    let mut fruitless_passes = 0;

    while !old_files.is_empty() {
        let sizes = old_files.values().copied().collect();
        let batch_len = batch_len(sizes, disk_full::free_bytes(database.path()))?;
        relocate(
            database,
            age_cutoff_for(batch_len as u64, file_count as u64),
        )?;

        let live = live_files(database.db());
        file_count = live.len();

        let count_before = old_files.len();
        old_files.retain(|number, _| live.contains_key(number));

        fruitless_passes = match old_files.len() < count_before {
            true => 0,
            false => fruitless_passes + 1,
        };
        if fruitless_passes == FRUITLESS_PASSES_MAX {
            return Err(Error::Engine(format!(
                "{count_before} blob files were not rewritten, because other compactions kept \
                 moving their keys: try again under less load"
            )));
        }
    }
    Ok(())
}

/// Returns how many files one pass may relocate. `sizes` begins with the oldest file.
fn batch_len(mut sizes: Vec<u64>, free_bytes: u64) -> Result<usize> {
    let needed_bytes = super::space_to_relocate(sizes[0]);
    if free_bytes < needed_bytes {
        return Err(Error::NoSpace(format!(
            "{} blob files were not rewritten: the next needs {} MiB, but only {} MiB are free",
            sizes.len(),
            needed_bytes.div_ceil(MIB),
            free_bytes / MIB
        )));
    }

    // RocksDB selects the oldest files anew at each level, so the largest ones must fit.
    sizes.sort_unstable_by(|left, right| right.cmp(left));

    let mut batch_bytes = 0;
    let fitting = sizes.iter().take_while(|size| {
        batch_bytes += **size;
        batch_bytes <= free_bytes / FREE_SPACE_DIVISOR
    });
    Ok(fitting.count().max(1))
}

fn relocate(database: &Database, age_cutoff: f64) -> Result<()> {
    compact_range(database, Cf::Default, (None, None), Some(age_cutoff))
        .map_err(|cause| Error::Engine(format!("failed to rewrite the blob files: {cause}")))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(&[10, 10, 10], 90 => Some(3); "room for all")]
    #[test_case(&[1, 1, 1, 10, 10, 10], 60 => Some(2); "the largest files count")]
    #[test_case(&[10, 10], 15 => Some(1); "room for one")]
    #[test_case(&[10, 10], 14 => None; "no room")]
    fn files_of_a_pass(sizes: &[u64], free_bytes: u64) -> Option<usize> {
        batch_len(sizes.to_vec(), free_bytes).ok()
    }
}
