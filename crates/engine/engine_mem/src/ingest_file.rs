//! The format of the files that the engine ingests: alternating keys and values, each with a
//! 4-byte length prefix. In place of a value, the greatest length stands for a deletion. The files
//! are never encrypted.

use std::fs;
use std::path::{Path, PathBuf};

use engine_traits::{EngineIterator, Error, FileWriter, Result};

/// Bytes of a length.
const LENGTH: usize = 4;
const DELETION: [u8; LENGTH] = [u8::MAX; LENGTH];

/// Collects a file in memory.
pub(crate) struct Writer {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(path: &Path) -> Box<Writer> {
        Box::new(Writer {
            path: path.to_owned(),
            bytes: Vec::new(),
        })
    }

    fn append(&mut self, part: &[u8]) -> Result<()> {
        let length = u32::try_from(part.len()).ok().filter(|it| *it < u32::MAX);
        let length = length
            .ok_or_else(|| Error::InvalidArgument("a key or value of 4 GiB or more".into()))?;
        self.bytes.extend(length.to_le_bytes());
        self.bytes.extend(part);
        Ok(())
    }
}

impl FileWriter for Writer {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.append(key)?;
        self.append(value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.append(key)?;
        self.bytes.extend(DELETION);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        fs::write(&self.path, &self.bytes).map_err(|error| failed(&self.path, &error))
    }
}

pub(crate) fn write(path: &Path, entries: &mut impl EngineIterator, max_bytes: u64) -> Result<()> {
    let (mut writer, mut copied) = (Writer::new(path), 0);
    while entries.valid() && copied < max_bytes {
        writer.put(entries.key(), entries.value())?;
        copied += (entries.key().len() + entries.value().len()) as u64;
        entries.next()?;
    }
    writer.finish()
}

/// Passes every key to `take`, with its value or with `None` for a deletion.
pub(crate) fn read(path: &Path, mut take: impl FnMut(&[u8], Option<&[u8]>)) -> Result<()> {
    let bytes = fs::read(path).map_err(|error| failed(path, &error))?;
    let mut rest = &bytes[..];
    let broken = || Error::Corruption(format!("{} is not a valid ingest file", path.display()));
    while !rest.is_empty() {
        let key = part(&mut rest).ok_or_else(broken)?;
        match rest.strip_prefix(&DELETION) {
            Some(after) => {
                rest = after;
                take(key, None);
            }
            None => take(key, Some(part(&mut rest).ok_or_else(broken)?)),
        }
    }
    Ok(())
}

fn part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<LENGTH>()?;
    let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = after;
    Some(part)
}

fn failed(path: &Path, error: &std::io::Error) -> Error {
    Error::Io(format!("{}: {error}", path.display()))
}
