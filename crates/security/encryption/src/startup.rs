//! Decides at a start whether a directory can be opened with the configured master keys.
//!
//! It first reads the key file and the header of every other file. It writes only after it has
//! found a key for each encrypted one. Its first write frees the space of interrupted rewrites.

use std::fs;
use std::path::{Path, PathBuf};

use runtime::Clock;

use crate::config::{Config, MasterKeyConfig};
use crate::error::{Error, Result};
use crate::header::{self, FileKind};
use crate::key_file::WrappedKeys;
use crate::key_ring::KeyRing;
use crate::{directory, master_key};

const KEY_FILE: &str = "DATA-KEYS";

/// Where the keys and the files of a store are.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The file with the wrapped data keys.
    pub key_file: PathBuf,
    /// The directories with files that may be encrypted.
    pub directories: Vec<PathBuf>,
}

impl Layout {
    /// Returns the layout of a data directory whose engines use `subdirectories`.
    pub fn below(root: &Path, subdirectories: &[&str]) -> Layout {
        Layout {
            key_file: root.join(KEY_FILE),
            directories: subdirectories.iter().map(|name| root.join(name)).collect(),
        }
    }
}

/// Returns `None` if no file is encrypted, and `config` encrypts none.
pub(crate) fn open_keys(layout: &Layout, config: &Config, clock: Clock) -> Result<Option<KeyRing>> {
    let Some(wrapped) = WrappedKeys::read(&layout.key_file)? else {
        return open_without_key_file(layout, config, clock);
    };

    let no_key = MasterKeyConfig::default();
    let names_a_key = config.master_key != no_key || config.previous_master_key != no_key;
    if !names_a_key && !config.is_enabled() {
        retire_key_file(layout, &clock)?;
        return Ok(None);
    }

    // If this key is unavailable, the previous one is not tried. The server would otherwise run
    // under a key that the operator has retired.
    let current = master_key::load(&config.master_key)?;

    let mut ring = KeyRing::open(&layout.key_file, &wrapped, current.clone(), config, &clock)?;
    if let Some(path) = first_file_without_key(layout, Some(&ring))? {
        return Err(lost_data_key(layout, &path));
    }

    // A configuration that has only lost its cipher must not decrypt the directory.
    if !config.is_enabled()
        && !config.allow_plaintext_data
        && let Some(path) = first_file_without_key(layout, None)?
    {
        return Err(Error::NoCipher { path });
    }

    // A crash may have come between the last rename of the key file and the sync of its name.
    directory::sync_parent(&layout.key_file)?;
    directory::remove_staged(&layout.directories)?;

    ring.adopt(config, current)?;
    Ok(Some(ring))
}

fn open_without_key_file(
    layout: &Layout,
    config: &Config,
    clock: Clock,
) -> Result<Option<KeyRing>> {
    if let Some(path) = first_file_without_key(layout, None)? {
        return Err(lost_data_key(layout, &path));
    }

    let mut master_key = None;
    if config.is_enabled() {
        master_key = Some(master_key::load_for_cipher(&config.master_key)?);
    }

    directory::remove_staged(&layout.directories)?;
    match master_key {
        Some(master_key) => KeyRing::create(&layout.key_file, master_key, config, clock).map(Some),
        None => Ok(None),
    }
}

pub(crate) fn lost_data_key(layout: &Layout, path: &Path) -> Error {
    Error::LostDataKey {
        path: path.to_owned(),
        key_file: layout.key_file.clone(),
    }
}

/// Returns an encrypted file whose key is not in `ring`.
fn first_file_without_key(layout: &Layout, ring: Option<&KeyRing>) -> Result<Option<PathBuf>> {
    for path in directory::files_below(&layout.directories)? {
        let Some(file) = directory::open_unless_empty(&path)? else {
            continue;
        };

        let header = match header::kind_of(&file, &path) {
            Ok(FileKind::Encrypted(header)) => header,
            Ok(FileKind::Plain | FileKind::Unfinished) => continue,
            // The engine reports it when it opens the file, and a replica may replace it.
            Err(Error::Corrupt { .. }) => continue,
            Err(error) => return Err(error),
        };

        if ring.and_then(|ring| ring.keystream(header)).is_none() {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Ends the use of a key file for which no master key is configured, unless a file needs it.
fn retire_key_file(layout: &Layout, clock: &Clock) -> Result<()> {
    if let Some(path) = first_file_without_key(layout, None)? {
        let reason = format!("{} is encrypted", path.display());
        return Err(Error::NoMasterKey { reason });
    }
    directory::remove_staged(&layout.directories)?;

    // The file is kept, because an empty directory may be the mount point of a missing disk.
    let key_file = &layout.key_file;
    let retired = key_file.with_extension(format!("retired-{}", clock.unix_millis()));

    fs::rename(key_file, &retired).map_err(Error::at(key_file))?;
    tracing::info!(path = %retired.display(), "no file is encrypted; data keys retired");
    directory::sync_parent(key_file)
}
