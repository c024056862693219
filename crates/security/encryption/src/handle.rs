//! `Encryption`: creates, opens and rewrites the files of a data directory with its keys.

use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use data_files::{Content, DataFiles, Encryptor, File, NewHeader};
use parking_lot::Mutex;
use runtime::Clock;

use crate::config::Config;
use crate::error::{Error, Result};
use crate::header::{self, FileKind};
use crate::key_ring::KeyRing;
use crate::master_key::Fingerprint;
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

/// What a new configuration has done to the master key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterKeyChange {
    /// It names the key that was in use, or none.
    Kept,
    /// The old key is no longer needed.
    Replaced,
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
    /// After `NoMasterKey`, `MasterKeyUnavailable`, `WrongMasterKey`, `LostDataKey`, `NoCipher`,
    /// `Corrupt` and `LaterFormat`, no file has changed.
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
    pub fn reconfigure(&self, config: &Config) -> Result<MasterKeyChange> {
        match &self.keys {
            Some(keys) => {
                // A key program may take a minute, and the lock would block every open of a file.
                let master_key = master_key::load(&config.master_key)?;
                let mut keys = keys.lock();

                let change = match &master_key {
                    Some(master_key) if !keys.is_wrapped_by(master_key) => {
                        MasterKeyChange::Replaced
                    }
                    _ => MasterKeyChange::Kept,
                };
                keys.adopt(config, master_key)?;
                Ok(change)
            }
            None if config.is_enabled() => Err(Error::NeedsRestart),
            None => Ok(MasterKeyChange::Kept),
        }
    }

    /// Returns the master key that wraps the data keys, or `None` if there are none.
    pub fn master_key(&self) -> Option<Fingerprint> {
        Some(self.keys.as_ref()?.lock().master_key())
    }

    /// Returns the master key that the one in use has replaced, as far as this process has seen it
    /// or `config` names it. It blocks for as long as a key program runs.
    pub fn retired_master_key(&self, config: &Config) -> Option<Fingerprint> {
        let replaced = self.keys.as_ref()?.lock().replaced_master_key();

        let retired = replaced.or_else(|| {
            // An operator may have destroyed the previous key, which no server needs any more.
            let previous = master_key::load(&config.previous_master_key).ok()??;
            Some(previous.fingerprint())
        });
        retired.filter(|retired| Some(*retired) != self.master_key())
    }

    /// Gives new files a new data key, before the rotation period has ended.
    pub fn rotate_data_key(&self) -> Result<()> {
        let mut keys = self.keys.as_ref().ok_or(Error::NotEnabled)?.lock();

        match keys.current_key_id() {
            Some(_) => keys.rotate(),
            None => Err(Error::NotEnabled),
        }
    }

    /// Returns the way to open the directory's files. It has no encryptor if there are no keys.
    pub fn data_files(&self) -> DataFiles {
        match self.keys {
            Some(_) => DataFiles::encrypted(Arc::new(self.clone())),
            None => DataFiles::plain(),
        }
    }

    /// Creates or empties a file, and opens it for reading and writing.
    pub fn create_file(&self, path: &Path) -> Result<File> {
        File::create(path, self.header_of_new_file()?).map_err(Error::at(path))
    }

    fn header_of_new_file(&self) -> Result<Option<NewHeader>> {
        let Some(keys) = &self.keys else {
            return Ok(None);
        };
        let mut keys = keys.lock();

        let Some(header) = keys.new_header()? else {
            return Ok(None);
        };
        let keystream = keys
            .keystream(header)
            .expect("the ring has its current key");

        Ok(Some(NewHeader {
            bytes: header.encode(),
            keystream: Arc::new(keystream),
        }))
    }

    /// Opens a plain or an encrypted file for reading.
    pub fn open_file(&self, path: &Path) -> Result<File> {
        let file = fs::File::open(path).map_err(Error::at(path))?;
        let content = self.read_header(&file, path)?;

        Ok(File::new(file, content))
    }

    /// Brings the files that the engines never append to under the key of new files, or decrypts
    /// them. Returns how many it has rewritten. No engine may be open.
    ///
    /// The SSTs in `large_database` are left to compactions. On a full disk it stops early, because
    /// only a server that has started can free space.
    pub fn rewrite_outdated(&self, large_database: Option<&Path>) -> Result<usize> {
        if self.keys.is_none() {
            return Ok(0);
        }

        let mut count = 0;
        for path in directory::files_below(&self.layout.directories)? {
            if !directory::is_rewritten_at_start(&path, large_database)
                || !self.is_outdated(&path)?
            {
                continue;
            }

            if count == 0 {
                tracing::info!(
                    "rewriting files under the current data key, which may take a while"
                );
            }
            match self.rewrite_file(&path) {
                Err(error) if error.is_disk_full() => {
                    tracing::warn!(%error, "old files are not rewritten");
                    break;
                }
                rewritten => rewritten?,
            }
            count += 1;
        }
        Ok(count)
    }

    fn is_outdated(&self, path: &Path) -> Result<bool> {
        let file = match self.open_file(path) {
            // Its engine reports it.
            Err(Error::Corrupt { .. }) => return Ok(false),
            file => file?,
        };

        // Recovery recognizes a file that was never written by its zeros. A copy would have none.
        if file.is_all_blank().map_err(Error::at(path))? {
            return Ok(false);
        }

        let key_id = match header::kind_of(file.on_disk(), path)? {
            FileKind::Encrypted(header) => Some(header.key_id),
            FileKind::Plain | FileKind::Unfinished => None,
        };
        Ok(key_id != self.current_key_id())
    }

    /// Replaces a file atomically with a copy that is written as new files are.
    ///
    /// The caller ensures that the file is neither written nor deleted meanwhile. Its open readers
    /// and its other hard links keep the old copy.
    pub fn rewrite_file(&self, path: &Path) -> Result<()> {
        self.continue_file(path, u64::MAX).map(drop)
    }

    /// Cuts a file after `size` bytes, and opens it for writing at its end.
    ///
    /// A crash may have torn a write at that offset. So the file is rewritten under a new IV, as by
    /// [`Encryption::rewrite_file`]. On a full disk it fails, and the file stays as it is.
    pub fn continue_file(&self, path: &Path, size: u64) -> Result<File> {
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

    /// Returns whether new files are encrypted.
    pub fn is_enabled(&self) -> bool {
        self.current_key_id().is_some()
    }

    fn current_key_id(&self) -> Option<u64> {
        self.keys.as_ref()?.lock().current_key_id()
    }

    /// Measures the files of the layout's directories. One that moves meanwhile may be missed.
    pub fn usage(&self) -> Result<Usage> {
        let current_key_id = self.current_key_id();

        let mut usage = Usage::default();
        for path in directory::files_below(&self.layout.directories)? {
            if !directory::may_hold_data(&path) {
                continue;
            }
            let Some(file) = directory::open_unless_empty(&path)? else {
                continue;
            };

            let total = match header::kind_of(&file, &path) {
                Ok(FileKind::Unfinished) => continue,
                Ok(FileKind::Plain) => &mut usage.plain_bytes,
                Ok(FileKind::Encrypted(header)) if Some(header.key_id) == current_key_id => {
                    &mut usage.current_key_bytes
                }
                Ok(FileKind::Encrypted(_)) | Err(Error::Corrupt { .. }) => &mut usage.old_key_bytes,
                Err(error) => return Err(error),
            };
            *total += file.metadata().map_err(Error::at(&path))?.len();
        }
        Ok(usage)
    }

    fn read_header(&self, file: &fs::File, path: &Path) -> Result<Content> {
        let header = match header::kind_of(file, path)? {
            FileKind::Plain => return Ok(Content::Plain),
            FileKind::Unfinished => return Ok(Content::Absent),
            FileKind::Encrypted(header) => header,
        };

        let keys = self.keys.as_ref();
        match keys.and_then(|keys| keys.lock().keystream(header)) {
            Some(keystream) => Ok(Content::Encrypted(Arc::new(keystream))),
            None => Err(startup::lost_data_key(&self.layout, path)),
        }
    }
}

impl Encryptor for Encryption {
    fn new_header(&self) -> io::Result<Option<NewHeader>> {
        Ok(self.header_of_new_file()?)
    }

    fn content_of(&self, file: &fs::File, path: &Path) -> io::Result<Content> {
        Ok(self.read_header(file, path)?)
    }

    fn continue_file(&self, path: &Path, size: u64) -> io::Result<File> {
        Ok(Encryption::continue_file(self, path, size)?)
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
