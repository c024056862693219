//! A storage in a directory of this machine.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::storage::check_name;
use crate::{Error, ExternalStorage, ObjectReader, ObjectWriter, Result, read_chunk};

pub(crate) struct Local {
    root: PathBuf,
    /// A directory in which no object may lie.
    forbidden: Option<PathBuf>,
}

impl Local {
    /// Opens a directory, which must exist: on a store, a missing one means a missing mount.
    pub(crate) fn open(root: &Path, forbidden: Option<PathBuf>) -> Result<Local> {
        let root = root.canonicalize().map_err(|error| failed(root, &error))?;
        let local = Local { root, forbidden };
        local.check_allowed(&local.root)?;
        Ok(local)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    fn check_allowed(&self, path: &Path) -> Result<()> {
        match &self.forbidden {
            Some(forbidden) if path.starts_with(forbidden) => Err(Error::PermissionDenied(
                format!("{} is inside the data directory", path.display()),
            )),
            _ => Ok(()),
        }
    }

    fn path(&self, name: &str) -> Result<PathBuf> {
        check_name(name)?;
        let path = self.root.join(name);
        self.check_allowed(&path)?;
        Ok(path)
    }
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::of_file(path.display(), error)
}

impl ExternalStorage for Local {
    fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>> {
        let path = self.path(name)?;
        let directory = path.parent().unwrap_or(&self.root);
        let file = fs::create_dir_all(directory).and_then(|()| NamedTempFile::new_in(directory));
        Ok(Box::new(Writer {
            file: file.map_err(|error| failed(directory, &error))?,
            root: self.root.clone(),
            path,
        }))
    }

    fn open(&self, name: &str) -> Result<Box<dyn ObjectReader>> {
        let path = self.path(name)?;
        let file = File::open(&path).map_err(|error| failed(&path, &error))?;
        Ok(Box::new(Reader { file, path }))
    }

    fn delete(&self, name: &str) -> Result<()> {
        let path = self.path(name)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(&path, &error)),
            _ => Ok(()),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let path = self.path(directory)?;
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| failed(&path, &error))?,
        };

        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| failed(&path, &error))?;
            if entry.path().is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(names)
    }

    fn read_range(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>> {
        let path = self.path(name)?;

        let read = || {
            let mut file = File::open(&path)?;
            file.seek(SeekFrom::Start(range.start.min(file.metadata()?.len())))?;

            let mut bytes = Vec::new();
            file.take(range.end.saturating_sub(range.start))
                .read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        read().map_err(|error| failed(&path, &error))
    }
}

struct Writer {
    file: NamedTempFile,
    root: PathBuf,
    path: PathBuf,
}

impl ObjectWriter for Writer {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.as_file().write_all(bytes);
        written.map_err(|error| failed(&self.path, &error))
    }

    fn finish(self: Box<Self>) -> Result<()> {
        let Writer { file, root, path } = *self;
        let persist = || {
            file.as_file().sync_all()?;
            file.persist(&path)?;
            // The directories below the root may be new too.
            let mut directories = path.ancestors().skip(1).filter(|it| it.starts_with(&root));
            directories.try_for_each(|directory| File::open(directory)?.sync_all())
        };
        persist().map_err(|error| failed(&path, &error))
    }
}

struct Reader {
    file: File,
    path: PathBuf,
}

impl ObjectReader for Reader {
    fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        read_chunk(&mut self.file).map_err(|error| failed(&self.path, &error))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test]
    fn object_is_visible_only_when_it_is_finished() {
        let directory = tempfile::tempdir().unwrap();
        let storage = Local::open(directory.path(), None).unwrap();
        let mut writer = storage.create("1/a.sst").unwrap();
        writer.write(b"lost").unwrap();
        assert_eq!(storage.read_all("1/a.sst"), Ok(None));
        drop(writer);
        assert_eq!(fs::read_dir(directory.path().join("1")).unwrap().count(), 0);

        let bytes = vec![7; crate::CHUNK_BYTES + 1];
        storage.write_all("1/a.sst", &bytes).unwrap();
        assert_eq!(storage.read_all("1/a.sst"), Ok(Some(bytes)));
        (0..2).for_each(|_| storage.delete("1/a.sst").unwrap());
        assert_eq!(storage.read_all("1/a.sst"), Ok(None));
    }

    #[test_case("../x"; "parent")]
    #[test_case("a/../../x"; "parent further down")]
    #[test_case("/x"; "absolute")]
    #[test_case(""; "empty")]
    fn name_cannot_leave_the_root(name: &str) {
        let directory = tempfile::tempdir().unwrap();
        let storage = Local::open(directory.path(), None).unwrap();
        assert!(matches!(storage.create(name), Err(Error::Invalid(_))));
        assert!(matches!(storage.open(name), Err(Error::Invalid(_))));
        assert!(matches!(storage.delete(name), Err(Error::Invalid(_))));
    }
}
