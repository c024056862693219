//! What the owner of a directory's keys provides: headers, and the keystreams that they name.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use crate::file::File;

/// The bytes that precede the content of an encrypted file.
pub const HEADER_BYTES: u64 = 4096;

/// The cipher of one file.
pub trait Keystream: Send + Sync {
    /// Encrypts or decrypts `data`, which is at `offset` of the file's content.
    fn apply(&self, offset: u64, data: &mut [u8]) -> io::Result<()>;
}

/// How the content of a file is stored.
#[derive(Clone)]
pub enum Content {
    /// As it is, without a header.
    Plain,
    /// The file ends inside its header, after a crash or on a full disk. It must not be written.
    Absent,
    /// Encrypted, behind a header.
    Encrypted(Arc<dyn Keystream>),
}

impl Content {
    /// Returns the offset on disk at which the content begins.
    pub fn header_bytes(&self) -> u64 {
        match self {
            Content::Plain => 0,
            Content::Absent | Content::Encrypted(_) => HEADER_BYTES,
        }
    }

    /// Converts `data` at `offset` of the content from or to its form on disk.
    pub fn apply(&self, offset: u64, data: &mut [u8]) -> io::Result<()> {
        match self {
            Content::Plain => Ok(()),
            Content::Absent if data.is_empty() => Ok(()),
            Content::Absent => Err(io::Error::other(
                "the file had no header when it was opened",
            )),
            Content::Encrypted(keystream) => keystream.apply(offset, data),
        }
    }
}

/// The start of an encrypted file that is about to be created.
pub struct NewHeader {
    /// [`HEADER_BYTES`] bytes, which must be synced before any content is written.
    pub bytes: Vec<u8>,
    /// The keystream that they name.
    pub keystream: Arc<dyn Keystream>,
}

/// The keys of a directory.
pub trait Encryptor: Send + Sync {
    /// Returns the header of a new file, or `None` while new files are plain.
    fn new_header(&self) -> io::Result<Option<NewHeader>>;

    /// Reads the header of `file`, which is open at `path`. A corrupt one is `InvalidData`.
    fn content_of(&self, file: &fs::File, path: &Path) -> io::Result<Content>;

    /// Replaces a file with a copy of its first `size` bytes under a new keystream, and opens that
    /// for writing at its end. After an error the old file must not be written.
    fn continue_file(&self, path: &Path, size: u64) -> io::Result<File>;
}
