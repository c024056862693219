//! The interface of a storage: named objects that are written and read in chunks.

use std::io::{self, Read};
use std::ops::Range;

use crate::{Error, Result};

/// The size of the chunks in which objects are copied.
pub const CHUNK_BYTES: usize = 1 << 20;

/// A directory or a prefix in a bucket. Object names are relative paths with `/` as the separator.
pub trait ExternalStorage: Send + Sync {
    /// Starts to write an object, which replaces any of that name when it is finished.
    fn create(&self, name: &str) -> Result<Box<dyn ObjectWriter>>;

    /// Opens an object. Fails with [`Error::NotFound`] if it does not exist.
    fn open(&self, name: &str) -> Result<Box<dyn ObjectReader>>;

    /// Deletes an object if it exists. A directory disappears with its last object.
    fn delete(&self, name: &str) -> Result<()>;

    /// Returns the names of the objects directly in a directory, without its path and in any order.
    /// Fails if it cannot get all of them.
    fn list(&self, directory: &str) -> Result<Vec<String>>;

    /// Reads a part of an object. The result is shorter if the object ends earlier.
    fn read_range(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>>;

    /// Writes a small object unless its name is taken, which is no error. Some servers and file
    /// systems replace the object nevertheless, so use [`write_once`](Self::write_once).
    fn write_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()>;

    /// Writes a small object unless its name is taken. Returns what the object holds afterwards,
    /// which is `bytes` if this writer has come first.
    ///
    /// Of several concurrent writers, exactly one comes first. But if the storage has no atomic
    /// creation, a writer may replace the object after another one has read its own bytes back. A
    /// caller that relies on the object reads it again before it reports success.
    fn write_once(&self, name: &str, bytes: &[u8]) -> Result<Vec<u8>> {
        // This read protects an existing object on a server that ignores the condition.
        if let Some(existing) = self.read_all(name)? {
            return Ok(existing);
        }

        // The response does not tell which writer has come first: if it is lost, the retry finds
        // the name taken by the first attempt.
        self.write_if_absent(name, bytes)?;

        let stored = self.read_all(name)?;
        stored.ok_or_else(|| Error::Io(format!("{name} was deleted right after its creation")))
    }

    /// Writes a small object.
    fn write_all(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let mut writer = self.create(name)?;
        writer.write(bytes)?;
        writer.finish()
    }

    /// Reads a small object. Returns `None` if it does not exist.
    fn read_all(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let mut reader = match self.open(name) {
            Err(Error::NotFound(_)) => return Ok(None),
            reader => reader?,
        };
        let mut bytes = Vec::new();
        while let Some(chunk) = reader.next_chunk()? {
            bytes.extend(chunk);
        }
        Ok(Some(bytes))
    }
}

/// An object that is being written. Dropping it discards the object.
pub trait ObjectWriter: Send {
    /// Appends bytes.
    fn write(&mut self, bytes: &[u8]) -> Result<()>;

    /// Makes the object durable and visible.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// An object that is being read.
pub trait ObjectReader: Send {
    /// Returns the next bytes, at most [`CHUNK_BYTES`], or `None` at the end.
    fn next_chunk(&mut self) -> Result<Option<Vec<u8>>>;
}

/// Reads up to [`CHUNK_BYTES`] bytes. Returns `None` at the end.
pub fn read_chunk(source: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    source.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok(Some(chunk).filter(|it| !it.is_empty()))
}

/// Fails if an object of this name could lie outside the storage.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(['\\', '\0']);
    match name.split('/').all(is_plain) {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "the file name {name:?} is not a relative path inside the backup"
        ))),
    }
}
