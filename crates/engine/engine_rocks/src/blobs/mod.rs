//! Large values of the default column family, which a flush writes to blob files. The SSTs hold
//! only a blob index for each, so compactions do not copy the values again.
//!
//! RocksDB leaves six things to its user:
//!
//! 1. The size of the blobs in a key range. Each SST records it ([`references`]).
//! 2. When to collect garbage ([`gc`]).
//! 3. The compaction filter. One small SST can point to the blobs of a whole store, and each
//!    compaction of it would read them all. So no filter sees a blob, and an engine that writes
//!    blobs accepts no filter for this column family.
//! 4. Which blob file is corrupt: the error names none, so it is the one that was last read.
//! 5. To notice a lost blob file when it opens the database. See [`verify`](crate::verify).
//! 6. To delete a blob file that a crash or a failed compaction has left without its footer.

mod gc;
mod hooks;
mod references;
mod rewrite;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;

use data_files::Obsolete;
use engine_traits::{Cf, EngineRange, Result};
use rocksdb::{Cache, DBCompressionType, Options};

pub(crate) use self::gc::BlobGcSwitch;
pub(crate) use self::hooks::{
    compact_range, listen_to_reads, live_files, remove_files_of_failed_compactions,
};
use self::references::{Blob, Span};
pub(crate) use self::references::{BlobReferences, PROPERTY_NAME};
pub(crate) use self::rewrite::rewrite_all;
use crate::database::{Database, Db};
use crate::error::from_io;

/// The number in the name of a blob file.
pub(crate) type FileNumber = u64;

/// The size at which a flush or a compaction starts the next blob file.
const FILE_BYTES: u64 = 64 << 20;

/// The blobs that one estimate reads to learn how well a size class of its range compresses.
const SAMPLES_MAX: usize = 8;
/// A compressed blob begins with its original size, as a varint of up to this many bytes.
const SIZE_PREFIX_BYTES_MAX: usize = 5;

/// The phrases with which RocksDB rejects what it has just read from a blob file.
const CORRUPT_READS: [&str; 7] = [
    "Blob CRC mismatch",
    "Column family ID mismatch",
    "Error while decoding blob log",
    "Error while decoding blob record",
    "Failed to read data from blob file",
    "Unexpected TTL blob file",
    "mismatch when reading blob",
];

/// Completes the options of the default column family, which have their filter factory.
///
/// Without `min_blob_bytes` no new blob is written, but the database may have old ones.
pub(crate) fn configure(options: &mut Options, min_blob_bytes: Option<u64>, cache: &Cache) {
    if let Some(min_blob_bytes) = min_blob_bytes {
        options.set_enable_blob_files(true);
        options.set_min_blob_size(min_blob_bytes);
    }
    options.set_blob_file_size(FILE_BYTES);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_blob_cache(cache);

    hooks::collect_references(options);
    hooks::hide_blobs_from_filter(options);
}

pub(crate) fn file_name(number: FileNumber) -> String {
    format!("{number:06}.blob")
}

/// Returns `None` unless `name` is that of a blob file.
pub(crate) fn file_number(name: &str) -> Option<FileNumber> {
    name.strip_suffix(".blob")?.parse().ok()
}

/// Returns the blob file that the message of a corruption error is about, if any. It must be called
/// on the thread that got the error.
pub(crate) fn corrupt_file(message: &str) -> Option<FileNumber> {
    let is_about_blob = CORRUPT_READS.iter().any(|phrase| message.contains(phrase));

    hooks::take_last_file_read().filter(|_| is_about_blob)
}

/// Returns the blob files that the manifest does not name. In a database that is open for writing,
/// these include the outputs of running jobs.
pub(crate) fn leftover_files(db: &Db) -> Result<BTreeSet<FileNumber>> {
    let failed = |error| from_io(db.path(), &error);
    let live = live_files(db);

    let mut leftovers = BTreeSet::new();
    for entry in fs::read_dir(db.path()).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let number = name.to_str().and_then(file_number);

        leftovers.extend(number.filter(|number| !live.contains_key(number)));
    }
    Ok(leftovers)
}

/// Removes the files that were leftovers before `db` was opened, and still are. RocksDB gives its
/// new files higher numbers.
pub(crate) fn remove_leftover_files(db: &Db, before_open: &BTreeSet<FileNumber>) -> Result<()> {
    for number in leftover_files(db)?.intersection(before_open) {
        let path = db.path().join(file_name(*number));

        let removed = Obsolete::BlobFile.remove(&path);
        removed.map_err(|error| from_io(&path, &error))?;
    }
    Ok(())
}

fn property(database: &Database, name: &str) -> u64 {
    let value = database
        .db()
        .property_int_value_cf(database.cf(Cf::Default), name);
    value.ok().flatten().unwrap_or(0)
}

fn file_count(database: &Database) -> u64 {
    property(database, "rocksdb.num-blob-files")
}

/// Returns the size of all live blob files, with their garbage. It visits each of them.
pub(crate) fn file_bytes(database: &Database) -> u64 {
    property(database, "rocksdb.live-blob-file-size")
}

fn has_blobs(database: &Database, cf: Cf) -> bool {
    cf == Cf::Default && file_count(database) > 0
}

/// Estimates the space that the blobs of `[start, end)` take in their files.
pub(crate) fn range_bytes(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
    let spans = spans_in(database, cf, start, end)?;

    Ok(spans.iter().map(|span| span.bytes).sum())
}

/// Estimates the bytes of the blobs of `[start, end)` before compression.
pub(crate) fn range_data_bytes(
    database: &Database,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    let size_class = |span: &Span| span.last_blob.size_class();

    let mut spans = spans_in(database, cf, start, end)?;
    spans.sort_by_key(size_class);

    let classes = spans.chunk_by(|left, right| size_class(left) == size_class(right));
    Ok(classes.map(|spans| data_bytes(database, spans)).sum())
}

/// Estimates the bytes of similar blobs before compression, from a sample.
fn data_bytes(database: &Database, spans: &[Span]) -> u64 {
    let group_len = spans.len().div_ceil(SAMPLES_MAX).max(1);

    let mut sampled_bytes = 0;
    let mut sampled_data_bytes = 0;
    for group in spans.chunks(group_len) {
        let sample = group[group.len() / 2].last_blob;

        // The GC may just have deleted the file.
        sampled_data_bytes += original_size(database, sample).unwrap_or(sample.bytes);
        sampled_bytes += sample.bytes;
    }

    let bytes: u64 = spans.iter().map(|span| span.bytes).sum();
    let compression_ratio = sampled_data_bytes as f64 / sampled_bytes.max(1) as f64;
    (bytes as f64 * compression_ratio) as u64
}

fn spans_in(database: &Database, cf: Cf, start: &[u8], end: &[u8]) -> Result<Vec<Span>> {
    let mut spans = Vec::new();
    if !has_blobs(database, cf) {
        return Ok(spans);
    }

    let index = database.sst_indexes.get(database, cf)?;
    for sst in index.overlapping(start, end) {
        if let Some(blobs) = sst.blobs(database) {
            spans.extend_from_slice(blobs.spans_in(start, end));
        }
    }
    Ok(spans)
}

fn original_size(database: &Database, blob: Blob) -> Option<u64> {
    let path = database.path().join(file_name(blob.file));
    let file = database.files.access.open(&path).ok()?;
    let mut prefix = [0; SIZE_PREFIX_BYTES_MAX];
    file.read_exact_at(&mut prefix, blob.offset).ok()?;

    codec::number::decode_var_u64(&mut prefix.as_slice()).ok()
}

/// Returns the free space that the relocation of one file needs: its copy, and some SSTs.
fn space_to_relocate(file_bytes: u64) -> u64 {
    file_bytes + file_bytes / 2
}

/// Returns the fraction with which RocksDB selects the `oldest_count` oldest files.
fn age_cutoff_for(oldest_count: u64, file_count: u64) -> f64 {
    // RocksDB rounds down, so half a file more guards against a rounding error.
    let files = oldest_count as f64 + 0.5;

    (files / file_count.max(1) as f64).min(1.0)
}

/// Returns the parts of `[start, end)` that remain without the SSTs in it that point to blobs.
///
/// Those SSTs should not be deleted unread. RocksDB would not notice that their blobs are garbage,
/// and would keep the files for as long as an older one is in use. A compaction frees them at once.
pub(crate) fn ranges_between_blob_ssts(
    database: &Database,
    cf: Cf,
    start: &[u8],
    end: &[u8],
) -> Result<Vec<EngineRange>> {
    let mut excluded = Vec::new();
    if has_blobs(database, cf) {
        let index = database.sst_indexes.get(database, cf)?;
        let with_blobs = index
            .overlapping(start, end)
            .filter(|sst| start <= sst.first.as_slice() && sst.last.as_slice() < end)
            .filter(|sst| sst.blobs(database).is_some());

        excluded.extend(with_blobs.map(|sst| sst.range()));
        excluded.sort_by(|left, right| left.start.cmp(&right.start));
    }

    let mut ranges = Vec::new();
    let mut next_start = start.to_vec();
    for range in excluded {
        ranges.push(next_start.clone()..range.start);
        next_start = next_start.max(range.end);
    }
    ranges.push(next_start..end.to_vec());

    ranges.retain(|range| range.start < range.end);
    Ok(ranges)
}
