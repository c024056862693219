//! Opens the files of a data directory, and encrypts them if it has keys.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use crate::encryptor::{Content, Encryptor, HEADER_BYTES};
use crate::file::File;

/// Opens the files of one directory.
///
/// It has no default, so that code which forgets the keys does not compile, instead of writing
/// plain text into an encrypted directory.
#[derive(Clone)]
pub struct DataFiles(Option<Arc<dyn Encryptor>>);

impl DataFiles {
    /// Returns the access to a directory that is not encrypted.
    pub fn plain() -> DataFiles {
        DataFiles(None)
    }

    /// Returns the access to a directory whose files `encryptor` handles.
    pub fn encrypted(encryptor: Arc<dyn Encryptor>) -> DataFiles {
        DataFiles(Some(encryptor))
    }

    /// Returns `None` if no file is encrypted, and none will be.
    pub fn encryptor(&self) -> Option<&Arc<dyn Encryptor>> {
        self.0.as_ref()
    }

    /// Creates or empties a file, and opens it for reading and writing.
    pub fn create(&self, path: &Path) -> io::Result<File> {
        let header = match &self.0 {
            Some(encryptor) => encryptor.new_header()?,
            None => None,
        };

        File::create(path, header)
    }

    /// Opens a file for reading.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        self.wrap(fs::File::open(path)?, path)
    }

    /// Opens a file for reading and for repairs in place, which use its keystream a second time.
    pub fn open_for_repair(&self, path: &Path) -> io::Result<File> {
        let file = fs::File::options().read(true).write(true).open(path)?;

        self.wrap(file, path)
    }

    fn wrap(&self, file: fs::File, path: &Path) -> io::Result<File> {
        let content = match &self.0 {
            Some(encryptor) => encryptor.content_of(&file, path)?,
            None => Content::Plain,
        };

        Ok(File::new(file, content))
    }

    /// Returns the length of a file's content.
    pub fn size(&self, path: &Path) -> io::Result<u64> {
        let metadata = fs::metadata(path)?;

        // RocksDB would lose the POSIX lock on its empty `LOCK` file if that was opened and closed.
        if self.0.is_none() || !metadata.is_file() || metadata.len() == 0 {
            return Ok(metadata.len());
        }

        match self.open(path) {
            Ok(file) => file.size(),
            // One corrupt header must not fail the listing of a directory. A read reports it.
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Ok(metadata.len().saturating_sub(HEADER_BYTES))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the whole content of a file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();

        self.open(path)?.read_to_end(&mut content)?;
        Ok(content)
    }

    /// Creates a file with `content`, without a sync.
    pub fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.create(path)?.write_all(content)
    }
}

impl fmt::Debug for DataFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_encrypted = self.0.is_some();

        formatter
            .debug_struct("DataFiles")
            .field("is_encrypted", &is_encrypted)
            .finish()
    }
}
