//! `Encryption`: creates, opens and rewrites the files of a data directory with its keys.

use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use parking_lot::Mutex;
use runtime::Clock;

use crate::config::Config;
use crate::error::{Error, Result};
use crate::file::{Content, File};
use crate::header::{self, FileKind, Header};
use crate::key_ring::KeyRing;
use crate::startup::{self, Layout};
use crate::{directory, master_key};

const COPY_BUFFER_BYTES: usize = 1 << 20;

/// The bytes on disk of some files, by their protection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Not encrypted.
    pub plain_bytes: u64,
    /// Encrypted with the key of new files.
    pub current_key_bytes: u64,
    /// Encrypted with an earlier key.
    pub old_key_bytes: u64,
}

/// The encryption of one data directory. Its clones share the keys.
#[derive(Clone)]
pub struct Encryption {
    layout: Arc<Layout>,
    /// `None` if no file is encrypted, and none will be.
    keys: Option<Arc<Mutex<KeyRing>>>,
}

impl Encryption {
    /// Opens the keys of a store, or creates them if `config` has a cipher.
    ///
    /// The caller holds the lock of the directory, and has not begun any recovery: an engine would
    /// take bytes that it cannot decrypt for a torn write, and truncate them.
    ///
    /// # Errors
    ///
    /// After `NoMasterKey`, `MasterKeyUnavailable`, `WrongMasterKey`, `LostDataKey`, `Corrupt` and
    /// `LaterFormat`, no file has changed.
    pub fn open(layout: Layout, config: &Config, clock: Clock) -> Result<Encryption> {
        let ring = startup::open_keys(&layout, config, clock)?;

        Ok(Encryption {
            layout: Arc::new(layout),
            keys: ring.map(|ring| Arc::new(Mutex::new(ring))),
        })
    }

    /// Applies `config` to the open directory. A new master key also rotates the data key.
    ///
    /// The caller stores `config` first, with the old master key as the previous one. After a crash
    /// or an IO error, either may wrap the key file.
    pub fn reconfigure(&self, config: &Config) -> Result<()> {
        match &self.keys {
            Some(keys) => {
                // A key program may take a minute, and the lock would block every open of a file.
                let master_key = master_key::load(&config.master_key)?;
                keys.lock().adopt(config, master_key)
            }
            None if config.is_enabled() => Err(Error::NeedsRestart),
            None => Ok(()),
        }
    }

    /// Gives new files a new data key, before the rotation period has ended.
    pub fn rotate_data_key(&self) -> Result<()> {
        let mut keys = self.keys.as_ref().ok_or(Error::NotEnabled)?.lock();

        match keys.current_key_id() {
            Some(_) => keys.rotate(),
            None => Err(Error::NotEnabled),
        }
    }

    /// Creates or empties a file, and opens it for reading and writing.
    pub fn create_file(&self, path: &Path) -> Result<File> {
        let header = match &self.keys {
            Some(keys) => keys.lock().new_header()?,
            None => None,
        };

        let mut options = fs::File::options();
        options.read(true).write(true).create(true).truncate(true);
        let mut file = options.open(path).map_err(Error::at(path))?;

        let Some(header) = header else {
            return Ok(File::new(file, Content::Plain));
        };

        // Without the sync, a power loss could keep later pages and lose the header. The file would
        // then pass for a plain one.
        file.write_all(&header.encode()).map_err(Error::at(path))?;
        file.sync_data().map_err(Error::at(path))?;

        Ok(File::new(file, self.content_of(header, path)?))
    }

    /// Opens a plain or an encrypted file for reading.
    pub fn open_file(&self, path: &Path) -> Result<File> {
        let file = fs::File::open(path).map_err(Error::at(path))?;

        let content = match header::kind_of(&file, path)? {
            FileKind::Plain => Content::Plain,
            FileKind::Unfinished => Content::Absent,
            FileKind::Encrypted(header) => self.content_of(header, path)?,
        };
        Ok(File::new(file, content))
    }

    /// Replaces a file atomically with a copy that is written as new files are.
    ///
    /// The caller ensures that the file is neither written nor deleted meanwhile. Its open readers
    /// and its other hard links keep the old copy.
    pub fn rewrite_file(&self, path: &Path) -> Result<()> {
        self.replace_with_prefix(path, u64::MAX).map(drop)
    }

    /// Cuts a file after `size` bytes, and opens it for writing at its end.
    ///
    /// A crash may have torn a write at that offset. So the file is rewritten under a new IV, as by
    /// [`Encryption::rewrite_file`]. On a full disk the file keeps its IV, or stays plain, because
    /// only a server that has started can free space.
    pub fn continue_file(&self, path: &Path, size: u64) -> Result<File> {
        if self.keys.is_none() {
            return self.continue_in_place(path, size);
        }

        match self.replace_with_prefix(path, size) {
            Err(error) if error.is_disk_full() => {
                tracing::warn!(%error, "file is continued with its old IV, or in plaintext");
                self.continue_in_place(path, size)
            }
            copy => copy,
        }
    }

    /// Replaces a file with a copy of its first `size` bytes, and returns that at its end.
    fn replace_with_prefix(&self, path: &Path, size: u64) -> Result<File> {
        let prefix = self.open_file(path)?.take(size);
        let mut source = BufReader::with_capacity(COPY_BUFFER_BYTES, prefix);
        let permissions = fs::metadata(path).map_err(Error::at(path))?.permissions();

        directory::replace(path, |staged| {
            let mut copy = self.create_file(staged)?;
            io::copy(&mut source, &mut copy).map_err(Error::at(path))?;

            fs::set_permissions(staged, permissions).map_err(Error::at(staged))?;
            copy.sync().map_err(Error::at(staged))?;
            Ok(copy)
        })
    }

    fn continue_in_place(&self, path: &Path, size: u64) -> Result<File> {
        let opened = fs::File::options().read(true).write(true).open(path);
        let on_disk = opened.map_err(Error::at(path))?;

        let content = match header::kind_of(&on_disk, path)? {
            FileKind::Plain => Content::Plain,
            FileKind::Unfinished => return self.create_file(path),
            FileKind::Encrypted(header) => self.content_of(header, path)?,
        };
        let mut file = File::new(on_disk, content);

        let end = size.min(file.size().map_err(Error::at(path))?);
        file.set_size(end).map_err(Error::at(path))?;
        file.seek(SeekFrom::Start(end)).map_err(Error::at(path))?;
        Ok(file)
    }

    /// Measures the files of the layout's directories. One that moves meanwhile may be missed.
    pub fn usage(&self) -> Result<Usage> {
        let keys = self.keys.as_ref();
        let current_key_id = keys.and_then(|keys| keys.lock().current_key_id());

        let mut usage = Usage::default();
        for path in directory::files_below(&self.layout.directories)? {
            let Some(file) = directory::open_unless_empty(&path)? else {
                continue;
            };

            let total = match header::kind_of(&file, &path)? {
                FileKind::Unfinished => continue,
                FileKind::Plain => &mut usage.plain_bytes,
                FileKind::Encrypted(header) if Some(header.key_id) == current_key_id => {
                    &mut usage.current_key_bytes
                }
                FileKind::Encrypted(_) => &mut usage.old_key_bytes,
            };
            *total += file.metadata().map_err(Error::at(&path))?.len();
        }
        Ok(usage)
    }

    fn content_of(&self, header: Header, path: &Path) -> Result<Content> {
        let keys = self.keys.as_ref();

        match keys.and_then(|keys| keys.lock().keystream(header)) {
            Some(keystream) => Ok(Content::Encrypted(keystream)),
            None => Err(startup::lost_data_key(&self.layout, path)),
        }
    }
}

impl fmt::Debug for Encryption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Encryption")
            .field("layout", &self.layout)
            .finish_non_exhaustive()
    }
}
