//! Temporary directories, and settings that make a little data behave like a lot.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use data_files::DataFiles;
use engine_rocks::{CfConfig, Config, RocksEngine, Role};
use engine_traits::{Cf, KvEngine, WriteBatch, WriteOptions};
use online_config::ReadableSize;
use tempfile::TempDir;

pub(crate) struct Directories {
    root: TempDir,
    count: AtomicU32,
}

impl Directories {
    pub(crate) fn new() -> Self {
        Directories {
            root: TempDir::new().unwrap(),
            count: AtomicU32::new(0),
        }
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// Returns a path that does not exist.
    pub(crate) fn fresh(&self) -> PathBuf {
        self.root
            .path()
            .join(self.count.fetch_add(1, Ordering::Relaxed).to_string())
    }
}

/// The smallest memtables and blocks allowed.
pub(crate) fn tiny() -> Config {
    let cf = CfConfig {
        write_buffer_size: ReadableSize::kb(64),
        target_file_size_base: ReadableSize::kb(64),
        block_size: ReadableSize::kb(1),
        ..CfConfig::default()
    };
    Config {
        defaultcf: cf.clone(),
        writecf: cf.clone(),
        lockcf: cf.clone(),
        raftcf: cf,
        ..Config::default()
    }
}

/// Copies a directory as a killed process would leave it. The engine gets no writes but may still
/// delete or compact files, so a copy is valid only if the files are the same before and after.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    loop {
        let before = listing(from);
        drop(std::fs::remove_dir_all(to));
        std::fs::create_dir_all(to).unwrap();
        let copy = |(name, _): &(OsString, u64)| std::fs::copy(from.join(name), to.join(name));
        let copied = before.iter().all(|file| copy(file).is_ok());
        if copied && listing(from) == before {
            return;
        }
    }
}

/// Lists the names and sizes of the files, except the info log, which grows at any time.
fn listing(path: &Path) -> Vec<(OsString, u64)> {
    let mut files: Vec<_> = std::fs::read_dir(path)
        .unwrap()
        .filter_map(|entry| {
            let entry = entry.unwrap();
            // A file may be deleted between the listing and the `stat`.
            Some((entry.file_name(), entry.metadata().ok()?.len()))
        })
        .filter(|(name, _)| name != "LOCK" && !name.to_string_lossy().starts_with("LOG"))
        .collect();
    files.sort();
    files
}

pub(crate) fn put(engine: &RocksEngine, key: &[u8], value: &[u8]) {
    let mut batch = engine.write_batch();
    for cf in Cf::DATA {
        batch.put(cf, key, value);
    }
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

/// The files of a directory whose names end so, the newest number last.
pub(crate) fn files(path: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = std::fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_string_lossy().ends_with(suffix))
        .collect();
    found.sort();
    found
}

/// Returns every file of a directory with its bytes.
pub(crate) fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let with_bytes = |file: PathBuf| {
        let bytes = std::fs::read(&file).unwrap();
        (file, bytes)
    };

    files(path, "").into_iter().map(with_bytes).collect()
}

/// Opens a replicated engine without blob files.
pub(crate) fn open_replicated(
    path: impl AsRef<Path>,
    config: &Config,
) -> engine_traits::Result<RocksEngine> {
    let role = Role::Replicated {
        min_blob_bytes: None,
    };

    RocksEngine::open_as(path.as_ref(), config, role, DataFiles::plain())
}

/// Opens a replicated engine with blob files.
pub(crate) fn open_with_blobs(
    path: &Path,
    config: &Config,
    min_blob_bytes: u64,
    data_files: &DataFiles,
) -> engine_traits::Result<RocksEngine> {
    let role = Role::Replicated {
        min_blob_bytes: Some(min_blob_bytes),
    };

    RocksEngine::open_as(path, config, role, data_files.clone())
}
