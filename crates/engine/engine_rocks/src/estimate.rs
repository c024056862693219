//! Estimates of the size of a range.
//!
//! RocksDB estimates the bytes that a range takes in all SSTs together, to within a block per SST.
//! The uncompressed bytes and the keys come from the table properties of each SST, which counts in
//! proportion to its part in the range. [`blobs`] adds the values that lie outside the SSTs.

use std::sync::Arc;

use engine_traits::{Cf, CompactionEstimate, EngineIterator, IterOptions, Result};
use rocksdb::{Range, properties};

use crate::database::Database;
use crate::iterator::RocksIterator;
use crate::reads::ReadSource;
use crate::sst_index::Sst;
use crate::sst_properties::SstProperties;
use crate::{blobs, ffi};

/// An end key above the keys of a store.
const MAX_KEY: &[u8] = &[0xff; 16];

/// Estimates the space of `[start, end)` in memtables and files. The range is assigned the same
/// share of the memtables as it has of the SSTs, or all of them while there are no SSTs.
pub(crate) fn range_bytes(
    database: &Arc<Database>,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    if is_empty(database, cf, start, end)? {
        return Ok(0);
    }
    let in_ssts = file_bytes(database, cf, start, end);
    let in_blobs = blobs::range_bytes(database, cf, start, end)?;

    let total = database.live_sst_bytes(cf);
    let buffered = database.property(cf, properties::CUR_SIZE_ALL_MEM_TABLES);
    Ok(in_ssts + in_blobs + share(buffered, in_ssts, total))
}

/// Estimates the bytes of the keys and values in `[start, end)`, before compression.
pub(crate) fn range_data_bytes(
    database: &Arc<Database>,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    if is_empty(database, cf, start, end)? {
        return Ok(0);
    }

    // Only the bytes that compression has saved are apportioned. That is imprecise for the wide
    // SSTs of the upper levels, but those are not compressed.
    let saved = sum_over_ssts(database, cf, start, end, |sst, properties| {
        properties.data_bytes.saturating_sub(sst.bytes)
    })?;
    let in_blobs = blobs::range_data_bytes(database, cf, start, end)?;
    Ok(stored_bytes(database, cf, start, end)? + saved + in_blobs)
}

/// Estimates the entries of `[start, end)`.
pub(crate) fn range_keys(
    database: &Arc<Database>,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    if is_empty(database, cf, start, end)? {
        return Ok(0);
    }
    let in_files = sum_over_ssts(database, cf, start, end, |_, properties| properties.keys)?;

    let buffered = database.property(cf, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)
        + database.property(cf, properties::NUM_ENTRIES_IMM_MEM_TABLES);
    let bytes_in_range = memtable_bytes(database, cf, start, end)?;
    let all_bytes = memtable_bytes(database, cf, b"", MAX_KEY)?;
    Ok(in_files + share(buffered, bytes_in_range, all_bytes))
}

/// Estimates the gain and the cost of compacting the deleted range `[start, end)`.
pub(crate) fn compaction(
    database: &Database,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<CompactionEstimate> {
    if start >= end {
        return Ok(CompactionEstimate::default());
    }

    let index = database.sst_indexes.get(database, cf)?;
    let sst_bytes: u64 = index.overlapping(start, end).map(|sst| sst.bytes).sum();
    // The compaction turns the blobs into garbage without reading them.
    let in_blobs = blobs::range_bytes(database, cf, start, end)?;

    Ok(CompactionEstimate {
        range_bytes: stored_bytes(database, cf, start, end)? + in_blobs,
        input_bytes: sst_bytes + database.property(cf, properties::CUR_SIZE_ALL_MEM_TABLES),
    })
}

/// Estimates the bytes of all entries in the memtables. RocksDB's properties would also count the
/// bloom filters and the unused space, which are megabytes even in an almost empty memtable.
pub(crate) fn unflushed_bytes(database: &Database) -> u64 {
    let of_cf = |cf| memtable_bytes(database, cf, b"", MAX_KEY).unwrap_or(0);

    Cf::ALL.into_iter().map(of_cf).sum()
}

/// Sums an `amount` of each SST, in proportion to the part of the SST that is in `[start, end)`.
fn sum_over_ssts(
    database: &Database,
    cf: Cf,
    start: &[u8],
    end: &[u8],
    amount: impl Fn(&Sst, &SstProperties) -> u64,
) -> Result<u64> {
    let index = database.sst_indexes.get(database, cf)?;
    let mut sum = 0;
    for sst in index.overlapping(start, end) {
        let properties = sst.properties(database);
        let whole = properties.map_or(0, |properties| amount(sst, properties));

        let span = sst.range();
        let from = start.max(&span.start);
        let to = end.min(&span.end);
        if whole == 0 || (from == span.start && to == span.end) {
            sum += whole;
            continue;
        }

        // RocksDB cannot measure one SST. Assume that its keys are spread like those of all levels.
        let bytes_in_range = file_bytes(database, cf, from, to);
        let bytes_in_span = file_bytes(database, cf, &span.start, &span.end);
        sum += share(whole, bytes_in_range, bytes_in_span);
    }
    Ok(sum)
}

fn stored_bytes(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
    Ok(file_bytes(database, cf, start, end) + memtable_bytes(database, cf, start, end)?)
}

fn memtable_bytes(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
    ffi::memtable_bytes(database.db(), database.cf(cf), start, end)
}

fn file_bytes(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> u64 {
    let sizes = database
        .db()
        .get_approximate_sizes_cf(database.cf(cf), &[Range::new(start, end)]);
    sizes.first().copied().unwrap_or(0)
}

fn is_empty(database: &Arc<Database>, cf: Cf, start: &[u8], end: &[u8]) -> Result<bool> {
    let opts = IterOptions {
        fill_cache: false,
        ..IterOptions::between(start, end)
    };
    let source = ReadSource::Current(database.clone());
    Ok(!RocksIterator::new(source, cf, opts)?.seek_to_first()?)
}

/// The part of `whole` that `piece` is of `total`; all of it when there is no total.
fn share(whole: u64, piece: u64, total: u64) -> u64 {
    if total == 0 {
        return whole;
    }
    // The quotient is at most `whole`, which fits.
    (u128::from(whole) * u128::from(piece.min(total)) / u128::from(total)) as u64
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use data_files::DataFiles;
    use rocksdb::FlushOptions;

    use super::*;
    use crate::Config;
    use crate::database::Role;

    /// A store estimates each region for its heartbeats. If each estimate visited all SSTs, an idle
    /// store would need time for regions times files.
    #[test]
    fn estimates_of_many_regions_visit_all_ssts_no_more_often_than_those_of_one() {
        const REGIONS: u8 = 200;

        let directory = tempfile::tempdir().unwrap();
        let database = Arc::new(
            Database::open(
                directory.path(),
                &Config::default(),
                Role::Standalone,
                DataFiles::plain(),
            )
            .unwrap(),
        );

        // One SST starts no compaction, so the set of SSTs stays the same.
        let cf = database.cf(Cf::Default);
        for region in 0..REGIONS {
            database.db().put_cf(cf, [region], b"v").unwrap();
        }
        database
            .db()
            .flush_cf_opt(cf, &FlushOptions::default())
            .unwrap();

        let estimate = |region: u8| {
            let start = [region];
            let end = [region + 1];
            range_bytes(&database, Cf::Default, &start, &end).unwrap();
            range_data_bytes(&database, Cf::Default, &start, &end).unwrap();
            range_keys(&database, Cf::Default, &start, &end).unwrap();
        };
        let sst_scans = || database.sst_scans.load(Ordering::Relaxed);

        let scans_at_start = sst_scans();
        estimate(0);
        let scans_after_one = sst_scans();
        assert!(scans_after_one > scans_at_start);

        (1..REGIONS).for_each(estimate);
        assert_eq!(sst_scans(), scans_after_one);
    }

    #[test]
    fn shares_never_exceed_the_whole() {
        assert_eq!(share(10, 1, 2), 5);
        assert_eq!(share(10, 3, 2), 10);
        assert_eq!(share(10, 3, 0), 10);
        assert_eq!(share(u64::MAX, u64::MAX, u64::MAX), u64::MAX);
    }
}
