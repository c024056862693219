//! Writes, reads and ingests external SSTs: those of snapshots, imports and backups.
//!
//! TiKV stores read these files and write theirs in the same way, so the format is one that TiKV's
//! RocksDB supports.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use data_files::{INGEST_LINK_SUFFIX, Obsolete, SCRATCH_DATABASE_SUFFIX};
use engine_traits::{Cf, Compression, EngineIterator, EntryVisitor, Error, FileWriter, Result};
use rocksdb::{DBCompressionType, DEFAULT_COLUMN_FAMILY_NAME, Options, ReadOptions, SstFileWriter};

use crate::database::{Database, Db};
use crate::error::{from_io, from_rocks};
use crate::ffi::{self, Verify};
use crate::owned::{CfHandle, OwnedFileWriter};

/// The newest SST format version that every release that may receive the files can read.
pub(crate) const FORMAT: i32 = 5;

/// RocksDB's default, which the setter of the compression level needs too.
const DEFAULT_WINDOW_BITS: i32 = -14;

/// The smallest block size of a file with Zstandard compression, which backups use. Each block is
/// compressed on its own, so small blocks cannot exploit what large rows have in common.
const ZSTD_BLOCK_BYTES_MIN: u64 = 64 << 10;

pub(crate) fn write(
    database: &Database,
    cf: Cf,
    path: &Path,
    entries: &mut impl EngineIterator,
    max_bytes: u64,
) -> Result<()> {
    unlink(path)?;

    let options = database.file_options(cf, database.cf_config(cf).block_size.0)?;
    let mut writer = SstFileWriter::create(&options);
    writer.open(path).map_err(|error| from_rocks(&error))?;
    let mut copied = 0;
    while entries.valid() && copied < max_bytes {
        let (key, value) = (entries.key(), entries.value());
        writer.put(key, value).map_err(|error| from_rocks(&error))?;
        copied += (key.len() + value.len()) as u64;
        entries.next()?;
    }
    // This also syncs the file.
    writer.finish().map_err(|error| from_rocks(&error))
}

pub(crate) fn ingest(database: &Database, files: &[(Cf, &Path)]) -> Result<()> {
    let with_handles: Vec<(&CfHandle<'_>, &Path)> = files
        .iter()
        .map(|(cf, path)| (database.cf(*cf), *path))
        .collect();
    let ingest = || take(database.db(), &with_handles, Verify::BeforeIngest);

    let changes_write_records = files.iter().any(|(cf, _)| *cf == Cf::Write);
    let ingested = match changes_write_records {
        true => database.change_files(Cf::Write, ingest),
        false => ingest(),
    };

    // RocksDB also reads its own SSTs, to find the level for the new ones.
    ingested.inspect_err(|error| database.record_corruption(error))
}

pub(crate) fn create(
    database: &Database,
    cf: Cf,
    path: &Path,
    compression: Compression,
) -> Result<Box<dyn FileWriter>> {
    let configured = database.cf_config(cf).block_size.0;
    let block_bytes = match compression {
        Compression::Lz4 | Compression::Snappy => configured,
        Compression::Zstd(_) => configured.max(ZSTD_BLOCK_BYTES_MIN),
    };
    let mut options = database.file_options(cf, block_bytes)?;

    // The writer would prefer the compression of the last level.
    options.set_compression_per_level(&[]);
    options.set_compression_type(match compression {
        Compression::Lz4 => DBCompressionType::Lz4,
        Compression::Snappy => DBCompressionType::Snappy,
        Compression::Zstd(_) => DBCompressionType::Zstd,
    });
    if let Compression::Zstd(level) = compression
        && level != 0
    {
        options.set_compression_options(DEFAULT_WINDOW_BITS, level, 0, 0);
    }

    unlink(path)?;
    let writer = OwnedFileWriter::open(options, path).map_err(|error| from_rocks(&error))?;
    Ok(Box::new(writer))
}

/// Frees `path` for a new file. An ingested file is a hard link to a live SST, which RocksDB's
/// writer would overwrite.
fn unlink(path: &Path) -> Result<()> {
    let removed = Obsolete::Overwritten.remove(path);

    removed.map_err(|error| from_io(path, &error))
}

pub(crate) fn read(
    database: &Database,
    path: &Path,
    start: &[u8],
    visit: &mut EntryVisitor<'_>,
) -> Result<()> {
    in_scratch_database(database, &[path.to_owned()], Verify::OnRead, |db| {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut entries = db.raw_iterator_opt(options);
        entries.seek(start);
        while entries.item().is_some_and(|(key, value)| visit(key, value)) {
            entries.next();
        }
        entries.status()
    })
}

pub(crate) fn key_bounds(
    database: &Database,
    files: &[PathBuf],
) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    if files.is_empty() {
        return Ok(None);
    }
    let taken = in_scratch_database(database, files, Verify::BeforeIngest, Db::live_files)?;

    let first = taken
        .iter()
        .map(|file| file.start_key.clone().unwrap_or_default())
        .min();
    let last = taken
        .into_iter()
        .map(|file| file.end_key.unwrap_or_default())
        .max();
    Ok(first.zip(last))
}

/// The C API of RocksDB cannot read a single SST, so an empty temporary database ingests hard links
/// to the files.
fn in_scratch_database<T>(
    database: &Database,
    files: &[PathBuf],
    verify: Verify,
    read: impl FnOnce(&Db) -> std::result::Result<T, rocksdb::Error>,
) -> Result<T> {
    let dir = with_suffix(&files[0], SCRATCH_DATABASE_SUFFIX);
    let failed = |error| Error::Io(format!("{}: {error}", dir.display()));
    Obsolete::ScratchDatabase
        .remove_tree(&dir)
        .map_err(failed)?;
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_disable_auto_compactions(true);
    database.files.apply_to(&mut options);
    let result = Db::open_cf(&options, &dir, [DEFAULT_COLUMN_FAMILY_NAME])
        .map_err(|error| from_rocks(&error))
        .and_then(|db| {
            let handle = db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME);
            let handle = handle.expect("opened with it");
            // Files of different column families may overlap, so they cannot be ingested together.
            for file in files {
                take(&db, &[(&handle, file.as_path())], verify)?;
            }
            read(&db).map_err(|error| from_rocks(&error))
        });
    Obsolete::ScratchDatabase
        .remove_tree(&dir)
        .map_err(failed)?;
    result
}

fn take(db: &Db, files: &[(&CfHandle<'_>, &Path)], verify: Verify) -> Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    // RocksDB moves or copies the files. Here it moves a hard link to each.
    let links: Vec<(&CfHandle<'_>, PathBuf)> = files
        .iter()
        .map(|(cf, path)| (*cf, with_suffix(path, INGEST_LINK_SUFFIX)))
        .collect();
    let linked = files
        .iter()
        .zip(&links)
        .try_for_each(|((_, path), (_, link))| {
            Obsolete::IngestLink.remove(link)?;

            match fs::hard_link(path, link) {
                // The file system may not support hard links.
                Err(error) if error.kind() != ErrorKind::NotFound => fs::copy(path, link).map(drop),
                linked => linked,
            }
        });
    let ingested = linked
        .map_err(|error| {
            let (_, first_path) = files[0];
            let text = format!("{}: {error}", first_path.display());
            match error.kind() {
                ErrorKind::StorageFull => Error::NoSpace(text),
                _ => Error::Io(text),
            }
        })
        .and_then(|()| ffi::ingest(db, &links, verify))
        .map_err(|error| match error {
            // The footer has no checksum, so a damaged one looks like an unsupported format.
            Error::Engine(text) if text.starts_with("Not implemented") => Error::Corruption(text),
            error => error,
        });
    // The links were moved, unless the ingestion failed.
    for (_, link) in &links {
        let _ = Obsolete::IngestLink.remove(link);
    }
    ingested
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use engine_traits::{KvEngine as _, Peekable as _, WriteBatch as _, WriteOptions};

    use super::*;
    use crate::{Config, RocksEngine};

    fn create_file(engine: &RocksEngine, directory: &Path, cf: Cf) -> PathBuf {
        let path = directory.join(cf.name());

        let mut writer = engine.create_file(cf, &path, Compression::Lz4).unwrap();
        writer.put(b"key", b"value").unwrap();
        writer.finish().unwrap();
        path
    }

    /// A file with the sequence number 0 would be visible to every snapshot, also to one that was
    /// taken during the ingest and misses the other file.
    #[test]
    fn files_of_two_column_families_are_newer_than_every_earlier_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path().join("db"), &Config::default()).unwrap();

        let mut batch = engine.write_batch();
        batch.put(Cf::Raft, b"state", b"");
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let values = create_file(&engine, directory.path(), Cf::Default);
        let records = create_file(&engine, directory.path(), Cf::Write);

        let db = engine.database.db();
        let sequence_before = db.latest_sequence_number();

        let files = [
            (Cf::Default, values.as_path()),
            (Cf::Write, records.as_path()),
        ];
        engine.ingest_atomically(&files).unwrap();

        assert!(db.latest_sequence_number() > sequence_before);
    }

    /// RocksDB rejects an ingest if another flush of one of its column families is just ending.
    #[test]
    fn ingests_succeed_beside_flushes() {
        const INGESTS: usize = 150;

        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path().join("db"), &Config::default()).unwrap();

        let put = |cf: Cf| {
            let mut batch = engine.write_batch();
            batch.put(cf, b"key", b"written");
            engine.write(batch, &WriteOptions::default()).unwrap();
        };

        let values = create_file(&engine, directory.path(), Cf::Default);
        let records = create_file(&engine, directory.path(), Cf::Write);
        let files = [
            (Cf::Default, values.as_path()),
            (Cf::Write, records.as_path()),
        ];

        for _ in 0..INGESTS {
            put(Cf::Default);
            engine.database.start_flush(Cf::Default).unwrap();
            put(Cf::Write);

            engine.ingest_atomically(&files).unwrap();
        }

        let value = engine.get(Cf::Write, b"key").unwrap();
        assert_eq!(value.as_deref(), Some(&b"value"[..]));
    }
}
