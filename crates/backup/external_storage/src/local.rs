//! A storage in a directory of this machine.

mod access;

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use self::access::follow_directory;
use crate::storage::check_name;
use crate::{Error, ExternalStorage, ObjectReader, ObjectWriter, Result, read_chunk};

/// A deletion may remove an empty directory just before a writer creates its file there.
const CREATE_ATTEMPTS_MAX: usize = 3;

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

    /// Returns the directories between an object and the root, the innermost first.
    fn directories_of<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        let directories = path.ancestors().skip(1);

        directories.take_while(|directory| *directory != self.root)
    }

    /// Creates the file that becomes the object at `path`. It never creates the root, whose absence
    /// means a missing mount.
    fn create_temporary(&self, path: &Path) -> io::Result<NamedTempFile> {
        let directories = Vec::from_iter(self.directories_of(path));
        for directory in directories.into_iter().rev() {
            create_if_missing(directory)?;
        }

        let file = NamedTempFile::new_in(path.parent().unwrap_or(&self.root))?;
        follow_directory(file.path(), path);
        Ok(file)
    }

    fn writer(&self, name: &str) -> Result<Writer> {
        let path = self.path(name)?;

        let mut attempts = 1;
        let file = loop {
            match self.create_temporary(&path) {
                Ok(file) => break file,
                Err(error) if is_missing(&error) && attempts < CREATE_ATTEMPTS_MAX => attempts += 1,
                Err(error) => return Err(failed(path.parent().unwrap_or(&self.root), &error)),
            }
        };

        Ok(Writer {
            file,
            root: self.root.clone(),
            path,
        })
    }
}

/// The directories that one call of [`create_directory`] has created, the outermost first.
#[derive(Debug, Default)]
pub struct NewDirectories(Vec<PathBuf>);

impl NewDirectories {
    /// Removes those that are still empty.
    pub fn remove(self) {
        for directory in self.0.iter().rev() {
            // Another job may have begun to use it.
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
    }
}

/// Creates the directory of a storage, and its parents. Each new one gets the owner, the group and
/// the access of the directory above it, but is private unless that one is shared on purpose.
pub fn create_directory(path: &Path) -> Result<NewDirectories> {
    let absolute = std::path::absolute(path).map_err(|error| failed(path, &error))?;

    let directories = Vec::from_iter(absolute.ancestors());
    let mut created = Vec::new();

    for directory in directories.into_iter().rev() {
        if !directory.is_dir() {
            create_if_missing(directory).map_err(|error| failed(directory, &error))?;
            created.push(directory.to_owned());
        }
    }
    Ok(NewDirectories(created))
}

fn create_if_missing(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }

    let mut builder = fs::DirBuilder::new();
    match builder.mode(access::PRIVATE).create(directory) {
        Ok(()) => follow_directory(directory, directory),
        // Another writer has just created it.
        Err(_) if directory.is_dir() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::of_file(path.display(), error)
}

impl ExternalStorage for Local {
    fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>> {
        Ok(Box::new(self.writer(name)?))
    }

    fn write_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut writer = self.writer(name)?;
        writer.write(bytes)?;

        writer.publish(rename_if_absent)
    }

    fn open(&self, name: &str) -> Result<Box<dyn ObjectReader>> {
        let path = self.path(name)?;
        let file = File::open(&path).map_err(|error| failed(&path, &error))?;
        Ok(Box::new(Reader { file, path }))
    }

    fn delete(&self, name: &str) -> Result<()> {
        let path = self.path(name)?;

        if let Err(error) = fs::remove_file(&path)
            && !is_missing(&error)
        {
            return Err(failed(&path, &error));
        }

        // The kernel removes only an empty directory.
        for directory in self.directories_of(&path) {
            if fs::remove_dir(directory).is_err() {
                break;
            }
        }
        Ok(())
    }

    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let path = self.path(directory)?;
        let entries = match fs::read_dir(&path) {
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            entries => entries.map_err(|error| failed(&path, &error))?,
        };

        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| failed(&path, &error))?;

            let is_file = match fs::metadata(entry.path()) {
                Ok(metadata) => metadata.is_file(),
                // Another process has just renamed or deleted it.
                Err(error) if is_missing(&error) => false,
                // An object that is left out would seem to be lost.
                Err(error) => return Err(failed(&entry.path(), &error)),
            };
            if is_file {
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

impl Writer {
    /// Makes the file durable, and has `rename` give it the name of the object.
    fn publish(self, rename: fn(NamedTempFile, &Path) -> io::Result<()>) -> Result<()> {
        let Writer { file, root, path } = self;

        let persist = || {
            file.as_file().sync_all()?;
            rename(file, &path)?;

            // The directories below the root may be new too.
            let ancestors = path.ancestors().skip(1);
            let mut directories = ancestors.filter(|directory| directory.starts_with(&root));
            directories.try_for_each(|directory| File::open(directory)?.sync_all())
        };
        persist().map_err(|error| failed(&path, &error))
    }
}

fn rename(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.persist(path)?;
    Ok(())
}

fn rename_if_absent(file: NamedTempFile, path: &Path) -> io::Result<()> {
    let Err(rejected) = file.persist_noclobber(path) else {
        return Ok(());
    };

    match rejected.error.kind() {
        io::ErrorKind::AlreadyExists => Ok(()),
        // The file system has neither an exclusive rename nor hard links, like many FUSE mounts.
        io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied => rename(rejected.file, path),
        _ => Err(rejected.error),
    }
}

impl ObjectWriter for Writer {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.as_file().write_all(bytes);
        written.map_err(|error| failed(&self.path, &error))
    }

    fn finish(self: Box<Self>) -> Result<()> {
        self.publish(rename)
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
mod tests;
