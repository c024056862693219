//! Estimates of the size of a range.
//!
//! SSTs know their key ranges. The binding does not expose how much of a range is in the memtables,
//! so the range is assigned the same share of them as it has of the SSTs, or all of them while
//! there are no SSTs. Memtables are bounded, so the error is too.

use std::sync::Arc;

use engine_traits::{Cf, EngineIterator, IterOptions, Result};
use rocksdb::{Range, properties};

use crate::database::Database;
use crate::iterator::RocksIterator;
use crate::sst_index::Sst;

/// Estimates the bytes of `[start, end)` in memtables and SSTs.
pub(crate) fn range_bytes(
    database: &Arc<Database>,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    if is_empty(database, cf, start, end)? {
        return Ok(0);
    }
    let in_files = file_bytes(database, cf, start, end)?;
    let total = database.live_file_bytes(cf);
    let buffered = database.property(cf, properties::CUR_SIZE_ALL_MEM_TABLES);
    Ok(in_files + share(buffered, in_files, total))
}

/// Estimates the entries of `[start, end)`. Each SST contributes in proportion to its bytes in the
/// range.
pub(crate) fn range_keys(
    database: &Arc<Database>,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    if is_empty(database, cf, start, end)? {
        return Ok(0);
    }
    let index = database.sst_indexes.get(database, cf)?;
    let mut inside = 0;
    for sst in index.overlapping(start, end) {
        inside += keys_of_sst(database, cf, sst, start, end)?;
    }
    let buffered = database.property(cf, properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)
        + database.property(cf, properties::NUM_ENTRIES_IMM_MEM_TABLES);
    Ok(inside + share(buffered, inside, index.keys))
}

fn keys_of_sst(database: &Database, cf: Cf, sst: &Sst, start: &[u8], end: &[u8]) -> Result<u64> {
    let (first, last) = (&sst.first[..], &sst.last[..]);
    if first >= start && last < end {
        return Ok(sst.keys);
    }
    // The SST overlaps the range partly. Other SSTs with the same keys only make the share less
    // precise.
    let (from, to) = (start.max(first), end.min(last));
    let bytes = if from < to {
        file_bytes(database, cf, from, to)?
    } else {
        0
    };
    Ok(share(sst.keys, bytes, sst.bytes.max(1)))
}

fn file_bytes(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
    let handle = database.cf(cf)?;
    let sizes = database
        .db()
        .get_approximate_sizes_cf(&handle, &[Range::new(start, end)]);
    Ok(sizes.first().copied().unwrap_or(0))
}

fn is_empty(database: &Arc<Database>, cf: Cf, start: &[u8], end: &[u8]) -> Result<bool> {
    let opts = IterOptions {
        fill_cache: false,
        ..IterOptions::between(start, end)
    };
    Ok(!RocksIterator::new(database, None, cf, opts)?.seek_to_first()?)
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
    use super::share;

    #[test]
    fn shares_never_exceed_the_whole() {
        assert_eq!(share(10, 1, 2), 5);
        assert_eq!(share(10, 3, 2), 10);
        assert_eq!(share(10, 3, 0), 10);
        assert_eq!(share(u64::MAX, u64::MAX, u64::MAX), u64::MAX);
    }
}
