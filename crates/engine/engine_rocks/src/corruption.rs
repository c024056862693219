//! Tracks the files in which a read or a compaction has found corruption, and deletes their SSTs.
//!
//! A file that cannot be read counts as corrupt too ([`read_errors`]). An empty marker file beside
//! the SST keeps the finding across a restart. The finding ends when the SST is no longer live: it
//! was deleted, or a compaction could read it after all.
//!
//! A corrupt blob file gets a marker too. Every SST that points into it then counts as corrupt, and
//! the finding ends with the last of them.
//!
//! No compaction can drop a corrupt SST, because it reads its inputs even if a range tombstone
//! covers them. RocksDB deletes SSTs unread only by key range, and only below level 0.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_files::{DataFiles, Obsolete};
use engine_traits::{Cf, Compression, CorruptFile, Error, Result};
use parking_lot::{Condvar, Mutex};
use rocksdb::{LiveFile, properties};

use crate::database::Database;
use crate::error::from_rocks;
use crate::options::{COMPRESSION, LAST_LEVEL};
use crate::sst_index::{Sst, file_name};
use crate::{blobs, external, ffi, read_errors, verify};

/// The marker of `000012.sst` is `000012.sst.corrupt`, a name that RocksDB ignores.
const MARKER_SUFFIX: &str = ".corrupt";

/// How often, and how long each time, a deletion waits for RocksDB to move an SST out of level 0.
const MOVE_WAITS_MAX: usize = 20;
const MOVE_WAIT: Duration = Duration::from_millis(200);

/// A placeholder SST only deletes this key, which lies above all keys of a store.
const PLACEHOLDER_KEY: &[u8] = b"\xff\xff\xff\xffplaceholder";
/// The name of a placeholder SST until it is ingested.
const PLACEHOLDER_FILE: &str = "placeholder.tmp";

/// The SSTs and blob files of one database that are known to be corrupt.
pub(crate) struct CorruptFiles {
    directory: PathBuf,
    files: DataFiles,
    names: Mutex<BTreeSet<String>>,
    compaction_completed: Condvar,
}

impl CorruptFiles {
    /// Loads the markers in `directory`, which need not exist.
    pub(crate) fn load(directory: &Path, files: &DataFiles) -> Self {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let marker = entry.file_name();
            if let Some(name) = marker.to_string_lossy().strip_suffix(MARKER_SUFFIX) {
                names.insert(name.to_owned());
            }
        }

        CorruptFiles {
            directory: directory.to_owned(),
            files: files.clone(),
            names: Mutex::new(names),
            compaction_completed: Condvar::new(),
        }
    }

    /// Records the file that `error` reports as corrupt. Returns whether there is one.
    pub(crate) fn record(&self, error: &Error) -> bool {
        let Some(name) = read_errors::damaged_file(&self.directory, &self.files, error) else {
            return false;
        };

        self.insert(&name);
        true
    }

    /// Like [`CorruptFiles::record`], but also finds a truncated file that `error` does not name.
    pub(crate) fn record_failed_read(&self, database: &Database, error: &Error) {
        if self.record(error) || !matches!(error, Error::Corruption(_)) {
            return;
        }

        // After an error, the next failed read searches again.
        let incomplete = verify::incomplete_files(database.db(), &database.files);
        for file in incomplete.unwrap_or_default() {
            self.insert(&file.name);
        }
    }

    pub(crate) fn insert(&self, name: &str) {
        if self.names.lock().insert(name.to_owned()) {
            // Without a marker, the next read of the block finds the corruption again.
            let _ = File::create(self.marker(name));
        }
    }

    pub(crate) fn notify_compaction_completed(&self) {
        self.compaction_completed.notify_all();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.lock().is_empty()
    }

    /// Returns the name of the corrupt blob file that `file` points into, or else its own.
    pub(crate) fn cause_of(&self, database: &Database, file: &CorruptFile) -> Result<String> {
        let names = self.names.lock().clone();
        let index = database.sst_indexes.get(database, file.cf)?;
        let sst = index.all().find(|sst| sst.name == file.name);

        let cause = sst.and_then(|sst| {
            let is_cause =
                |name: &String| Dependency::of(database, file.cf, sst, name) == Dependency::Certain;
            names.into_iter().find(is_cause)
        });
        Ok(cause.unwrap_or_else(|| file.name.clone()))
    }

    /// Returns the live SSTs that are corrupt or point into a corrupt blob file. Forgets the files
    /// that are no longer in use.
    pub(crate) fn list(&self, database: &Database) -> Result<Vec<CorruptFile>> {
        let names = self.names.lock().clone();
        let mut unmatched = names.clone();
        let mut files = Vec::new();
        if names.is_empty() {
            return Ok(files);
        }

        for cf in Cf::ALL {
            for sst in database.sst_indexes.get(database, cf)?.all() {
                let mut is_corrupt = false;

                for name in &names {
                    let dependency = Dependency::of(database, cf, sst, name);
                    is_corrupt |= dependency == Dependency::Certain;

                    if dependency != Dependency::None {
                        unmatched.remove(name);
                    }
                }

                if is_corrupt {
                    files.push(CorruptFile {
                        name: sst.name.clone(),
                        cf,
                        range: sst.range(),
                    });
                }
            }
        }

        for name in unmatched {
            self.names.lock().remove(&name);
            // A leftover marker is removed after the next start.
            let _ = Obsolete::CorruptionMarker.remove(&self.marker(&name));
        }
        Ok(files)
    }

    /// Deletes `file`, and all other SSTs within its range. An SST stays if a compaction is just
    /// reading it.
    pub(crate) fn delete(&self, database: &Database, file: &CorruptFile) -> Result<()> {
        let delete_files = || database.delete_files(file.cf, &file.range.start, &file.range.end);
        delete_files()?;

        if is_in_level0(database, file)? {
            clear_levels_below(database, file)?;
            self.move_out_of_level0(database, file)?;
            delete_files()?;
        }
        Ok(())
    }

    /// Makes RocksDB move the oldest SST of level 0 down without reading it (a trivial move).
    ///
    /// A manual compaction is never a trivial move in a column family with a compaction filter. An
    /// automatic one is, if all levels compress alike, and the base level has SSTs but none that
    /// overlaps. So this changes the options for a moment.
    fn move_out_of_level0(&self, database: &Database, file: &CorruptFile) -> Result<()> {
        let set_options = |options: &[(&str, &str)]| {
            let changed = database.db().set_options_cf(database.cf(file.cf), options);
            changed.map_err(|error| from_rocks(&error))
        };

        // With a target size of one byte, the base level lies above the last level, and level 0 is
        // due for compaction.
        let trivial_move_options = [
            ("disable_auto_compactions", "true"),
            ("max_bytes_for_level_base", "1"),
            ("compression_per_level", ""),
        ];
        let moved = set_options(&trivial_move_options)
            .and_then(|()| occupy_base_level(database, file.cf))
            .and_then(|()| set_options(&[("disable_auto_compactions", "false")]))
            .and_then(|()| self.wait_for_move(database, file));

        let base_level_bytes = database.cf_config(file.cf).base_level_bytes();
        let compression = COMPRESSION.map(|(_, name)| name).join(":");
        set_options(&[
            ("disable_auto_compactions", "false"),
            ("max_bytes_for_level_base", &base_level_bytes.to_string()),
            ("compression_per_level", &compression),
        ])?;
        moved
    }

    fn wait_for_move(&self, database: &Database, file: &CorruptFile) -> Result<()> {
        for _ in 0..MOVE_WAITS_MAX {
            if !is_in_level0(database, file)? {
                break;
            }
            // A notification between the check and the wait is missed, which costs one timeout.
            self.compaction_completed
                .wait_for(&mut self.names.lock(), MOVE_WAIT);
        }
        Ok(())
    }

    fn marker(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}{MARKER_SUFFIX}"))
    }
}

/// Whether an SST depends on a corrupt file: it is that file, or it points into it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dependency {
    Certain,
    None,
    /// The SST cannot be read, usually because a compaction has just replaced it.
    Unknown,
}

impl Dependency {
    fn of(database: &Database, cf: Cf, sst: &Sst, name: &str) -> Dependency {
        let depends = match blobs::file_number(name) {
            Some(blob_file) if cf == Cf::Default => {
                let Some(properties) = sst.properties(database) else {
                    return Dependency::Unknown;
                };

                let references = properties.blobs.as_ref();
                references.is_some_and(|references| references.points_into(blob_file))
            }
            Some(_) | None => sst.name == name,
        };

        match depends {
            true => Dependency::Certain,
            false => Dependency::None,
        }
    }
}

fn is_in_level0(database: &Database, file: &CorruptFile) -> Result<bool> {
    let ssts = database.live_files(file.cf)?;
    Ok(ssts
        .iter()
        .any(|sst| sst.level == 0 && file_name(sst) == file.name))
}

/// Compacts into the last level the SSTs that would block a trivial move of `file`: the older ones
/// of level 0, and those that it overlaps in the levels between.
fn clear_levels_below(database: &Database, file: &CorruptFile) -> Result<()> {
    let blocks_move = |sst: &&LiveFile| match sst.level {
        0 => true,
        LAST_LEVEL => false,
        _ => {
            sst.start_key.as_ref() < Some(&file.range.end)
                && sst.end_key.as_ref() >= Some(&file.range.start)
        }
    };

    let ssts = database.live_files(file.cf)?;
    let older = ssts
        .iter()
        .skip_while(|sst| file_name(sst) != file.name)
        .skip(1);
    let inputs: Vec<_> = older.filter(blocks_move).map(file_name).collect();
    if inputs.is_empty() {
        return Ok(());
    }

    let handle = database.cf(file.cf);
    let file_bytes = database.cf_config(file.cf).target_file_size_base.0;
    ffi::compact_files(database.db(), handle, &inputs, LAST_LEVEL, file_bytes)
}

/// Ingests placeholder SSTs until the base level has one. They overlap each other, so each lands
/// one level above the previous one.
fn occupy_base_level(database: &Database, cf: Cf) -> Result<()> {
    let path = database.path().join(PLACEHOLDER_FILE);

    for _ in 0..LAST_LEVEL {
        let base_level = database.property(cf, properties::BASE_LEVEL) as usize;
        if database.property(cf, &properties::num_files_at_level(base_level)) > 0 {
            break;
        }

        let mut writer = external::create(database, cf, &path, Compression::default())?;
        writer.delete(PLACEHOLDER_KEY)?;
        writer.finish()?;

        let ingested = external::ingest(database, &[(cf, path.as_path())]);
        let _ = Obsolete::TempFile.remove(&path);
        ingested?;
    }
    Ok(())
}
