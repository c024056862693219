//! Builds the directory that the sweep damages, and knows what it holds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use data_files::DataFiles;
use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, Compression, KvEngine as _, Result, WriteBatch as _, WriteOptions};

use crate::fixture::{Directories, copy_directory, open_with_blobs};

const MIN_BLOB_BYTES: usize = 200;

/// With these, RocksDB opens the newest SSTs only when a read needs them.
const MAX_OPEN_FILES: i32 = 64;
const INGESTS: usize = 7;

/// The column families that have the rows.
pub(super) const CFS: [Cf; 2] = [Cf::Default, Cf::Write];

/// The directory of a killed process, with flushed and ingested SSTs, blob files and two WAL files.
pub(super) struct UsedDatabase {
    pub(super) path: PathBuf,
    data_files: DataFiles,
    /// The same directory at earlier moments.
    pub(super) older_copies: Vec<PathBuf>,
    /// The acknowledged content of each of [`CFS`].
    pub(super) rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl UsedDatabase {
    pub(super) fn build(directories: &Directories, data_files: DataFiles) -> UsedDatabase {
        let mut used = UsedDatabase {
            path: PathBuf::new(),
            data_files,
            older_copies: Vec::new(),
            rows: BTreeMap::new(),
        };
        let path = directories.fresh();
        let copy = || {
            let copy = directories.fresh();
            copy_directory(&path, &copy);
            copy
        };

        let engine = used.open(&path).unwrap();
        used.write(&engine, "first run");
        used.older_copies.push(copy());
        drop(engine);

        // The write column family still needs the WAL file that this flush closes.
        let engine = used.open(&path).unwrap();
        used.write(&engine, "half flushed");
        used.older_copies.push(copy());
        engine.flush(&[Cf::Default]).unwrap();

        used.write(&engine, "logged");
        used.older_copies.push(copy());
        used.write(&engine, "logged last");

        // Only the manifest knows of these rows.
        for row in 0..INGESTS {
            used.ingest(&engine, directories, format!("restored {row}").as_bytes());
        }

        used.path = copy();
        used
    }

    /// Opens the database or a copy of it. The engine starts no compaction by itself.
    pub(super) fn open(&self, path: &Path) -> Result<RocksEngine> {
        let mut config = Config::default();
        config.max_open_files = MAX_OPEN_FILES;
        config.defaultcf.level0_file_num_compaction_trigger = 10;
        config.writecf.level0_file_num_compaction_trigger = 10;

        open_with_blobs(path, &config, MIN_BLOB_BYTES as u64, &self.data_files)
    }

    fn write(&mut self, engine: &RocksEngine, prefix: &str) {
        for value_bytes in [10, MIN_BLOB_BYTES, 2 * MIN_BLOB_BYTES] {
            let key = format!("{prefix} {value_bytes}").into_bytes();
            let value: Vec<u8> = key.iter().copied().cycle().take(value_bytes).collect();

            let mut batch = engine.write_batch();
            for cf in CFS {
                batch.put(cf, &key, &value);
            }
            engine.write(batch, &WriteOptions::SYNCED).unwrap();

            self.rows.insert(key, value);
        }
    }

    fn ingest(&mut self, engine: &RocksEngine, directories: &Directories, key: &[u8]) {
        let value = b"from an external SST";

        for cf in CFS {
            let sst = directories.fresh();
            let mut writer = engine.create_file(cf, &sst, Compression::Lz4).unwrap();
            writer.put(key, value).unwrap();
            writer.finish().unwrap();

            engine.ingest(cf, &[sst]).unwrap();
        }
        self.rows.insert(key.to_vec(), value.to_vec());
    }
}
