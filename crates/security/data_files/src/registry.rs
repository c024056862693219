//! Knows which directories are encrypted, and opens files accordingly.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use parking_lot::RwLock;

use crate::encryptor::{Content, Encryptor, HEADER_BYTES};
use crate::file::File;

/// A process has few data directories, usually one.
static ENCRYPTED: RwLock<Vec<(PathBuf, Arc<dyn Encryptor>)>> = RwLock::new(Vec::new());

/// Keeps a directory encrypted.
#[derive(Debug)]
#[must_use = "the directory is encrypted only until this is dropped"]
pub struct Registration(PathBuf);

/// Makes `encryptor` handle the files below `directory`, whose lock the caller holds.
pub fn register(directory: &Path, encryptor: Arc<dyn Encryptor>) -> Registration {
    let mut encrypted = ENCRYPTED.write();

    let is_registered = encrypted.iter().any(|(other, _)| other == directory);
    assert!(!is_registered, "{} has two owners", directory.display());

    encrypted.push((directory.to_owned(), encryptor));
    Registration(directory.to_owned())
}

impl Drop for Registration {
    fn drop(&mut self) {
        ENCRYPTED
            .write()
            .retain(|(directory, _)| *directory != self.0);
    }
}

/// Opens the files of one directory. The default is for a directory that is not encrypted.
#[derive(Clone, Default)]
pub struct DataFiles(Option<Arc<dyn Encryptor>>);

impl DataFiles {
    /// Returns the access to the file or the directory at `path`, which need not exist.
    pub fn at(path: &Path) -> DataFiles {
        let encrypted = ENCRYPTED.read();

        let innermost = encrypted
            .iter()
            .filter(|(directory, _)| path.starts_with(directory))
            .max_by_key(|(directory, _)| directory.as_os_str().len());
        DataFiles(innermost.map(|(_, encryptor)| encryptor.clone()))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryptor::NewHeader;

    /// Fails every call with its name.
    struct Named(&'static str);

    impl Encryptor for Named {
        fn new_header(&self) -> io::Result<Option<NewHeader>> {
            Err(io::Error::other(self.0))
        }

        fn content_of(&self, _: &fs::File, _: &Path) -> io::Result<Content> {
            Err(io::Error::other(self.0))
        }

        fn continue_file(&self, _: &Path, _: u64) -> io::Result<File> {
            Err(io::Error::other(self.0))
        }
    }

    fn name_of(files: &DataFiles) -> Option<String> {
        let error = files.encryptor()?.new_header().err()?;
        Some(error.to_string())
    }

    #[test]
    fn path_belongs_to_the_innermost_registered_directory() {
        let root = tempfile::tempdir().unwrap();
        let owner_of = |path: &str| name_of(&DataFiles::at(&root.path().join(path)));

        let _inner = register(&root.path().join("data/pd"), Arc::new(Named("inner")));
        let _outer = register(&root.path().join("data"), Arc::new(Named("outer")));

        assert_eq!(owner_of("data/pd/CURRENT").as_deref(), Some("inner"));
        assert_eq!(owner_of("data/pd-member").as_deref(), Some("outer"));
        assert_eq!(owner_of("data-2/db"), None);
    }

    #[test]
    fn open_directory_keeps_its_encryptor_after_the_registration() {
        let root = tempfile::tempdir().unwrap();
        let registration = register(root.path(), Arc::new(Named("keys")));
        let files = DataFiles::at(root.path());

        drop(registration);

        assert_eq!(name_of(&files).as_deref(), Some("keys"));
        assert_eq!(name_of(&DataFiles::at(root.path())), None);
    }
}
