//! The header of an encrypted file, by which it differs from a plain one.
//!
//! | bytes | field |
//! |---|---|
//! | 16 | the magic |
//! | 4 | the version |
//! | 8 | the id of the data key, which also determines the cipher |
//! | 16 | the IV |
//! | 4 | the CRC32 of all that |
//!
//! Numbers are big-endian. Zeros fill the rest of a page, so the content keeps its alignment.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use data_files::HEADER_BYTES;

use crate::error::{Error, Result};

const MAGIC: &[u8; 16] = b"\x89tikv-encrypted\n";
const VERSION: u32 = 1;
/// The length of the magic, the version, the key id and the IV.
const CHECKED_BYTES: usize = MAGIC.len() + size_of::<u32>() + size_of::<u64>() + size_of::<u128>();
const FIELDS_BYTES: usize = CHECKED_BYTES + size_of::<u32>();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) key_id: u64,
    pub(crate) iv: u128,
}

/// What the start of a file says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Plain,
    /// The file ends inside its header, after a crash or on a full disk. It has no content.
    Unfinished,
    Encrypted(Header),
}

impl Header {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut page = MAGIC.to_vec();
        page.extend(VERSION.to_be_bytes());
        page.extend(self.key_id.to_be_bytes());
        page.extend(self.iv.to_be_bytes());

        let checksum = crc32fast::hash(&page);
        page.extend(checksum.to_be_bytes());

        page.resize(HEADER_BYTES as usize, 0);
        page
    }

    /// Returns the version and the header, or `None` if the checksum is wrong.
    fn decode(fields: &[u8]) -> Option<(u32, Header)> {
        let (checked, checksum) = fields.split_last_chunk()?;
        if crc32fast::hash(checked) != u32::from_be_bytes(*checksum) {
            return None;
        }

        let rest = checked.strip_prefix(MAGIC)?;
        let (version, rest) = rest.split_first_chunk()?;
        let (key_id, rest) = rest.split_first_chunk()?;
        let iv = rest.first_chunk()?;

        let header = Header {
            key_id: u64::from_be_bytes(*key_id),
            iv: u128::from_be_bytes(*iv),
        };
        Some((u32::from_be_bytes(*version), header))
    }
}

/// Reads the start of `file`, which is open at `path`.
pub(crate) fn kind_of(file: &fs::File, path: &Path) -> Result<FileKind> {
    let length = file.metadata().map_err(Error::at(path))?.len();

    let mut fields = vec![0; length.min(FIELDS_BYTES as u64) as usize];
    file.read_exact_at(&mut fields, 0)
        .map_err(Error::at(path))?;

    let magic = &fields[..fields.len().min(MAGIC.len())];
    if magic.is_empty() || !MAGIC.starts_with(magic) {
        return Ok(FileKind::Plain);
    }
    if length < HEADER_BYTES {
        return Ok(FileKind::Unfinished);
    }

    let path = path.to_owned();
    match Header::decode(&fields) {
        Some((VERSION, header)) => Ok(FileKind::Encrypted(header)),
        Some((found, _)) => Err(Error::LaterFormat { path, found }),
        None => Err(Error::Corrupt {
            path,
            reason: "its encryption header has a wrong checksum",
        }),
    }
}
