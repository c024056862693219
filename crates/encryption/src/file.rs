//! A file whose offsets, lengths and bytes are those of its content, with or without encryption.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::{fmt, fs};

use crate::header::HEADER_BYTES;
use crate::keystream::Keystream;

/// A write is encrypted in a copy, which has at most this size.
const WRITE_BYTES_MAX: usize = 1 << 20;

pub(crate) enum Content {
    Plain,
    /// The file ends inside its header, and is open only for reading.
    Absent,
    Encrypted(Keystream),
}

/// An open file. Threads may share it through the positional methods of [`FileExt`].
///
/// In an encrypted file, bytes that were never written or that a power loss has lost read as noise,
/// not as zeros.
pub struct File {
    file: fs::File,
    content: Content,
    /// The offset of [`Read`], [`Write`] and [`Seek`].
    position: u64,
}

impl File {
    pub(crate) fn new(file: fs::File, content: Content) -> File {
        File {
            file,
            content,
            position: 0,
        }
    }

    /// Returns the length of the content.
    pub fn size(&self) -> io::Result<u64> {
        let on_disk = self.file.metadata()?.len();

        Ok(on_disk.saturating_sub(self.header_bytes()))
    }

    /// Sets the length of the content.
    pub fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_len(self.offset_on_disk(size)?)
    }

    /// Makes the content and its length durable.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn header_bytes(&self) -> u64 {
        match self.content {
            Content::Plain => 0,
            Content::Absent | Content::Encrypted(_) => HEADER_BYTES,
        }
    }

    fn offset_on_disk(&self, offset: u64) -> io::Result<u64> {
        let shifted = offset.checked_add(self.header_bytes());

        shifted.ok_or_else(invalid_offset)
    }
}

fn invalid_offset() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "the offset is out of range")
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.content {
            Content::Plain => self.file.read_at(buffer, offset),
            // The creator of the file may have gone on since it was opened.
            Content::Absent => Ok(0),
            Content::Encrypted(keystream) => {
                let count = self.file.read_at(buffer, self.offset_on_disk(offset)?)?;
                keystream.apply(offset, &mut buffer[..count])?;
                Ok(count)
            }
        }
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<usize> {
        let Content::Encrypted(keystream) = &self.content else {
            return self.file.write_at(data, offset);
        };

        let mut encrypted = data[..data.len().min(WRITE_BYTES_MAX)].to_vec();
        keystream.apply(offset, &mut encrypted)?;

        self.file.write_at(&encrypted, self.offset_on_disk(offset)?)
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.read_at(buffer, self.position)?;

        self.position += count as u64;
        Ok(count)
    }
}

impl Write for File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let count = self.write_at(data, self.position)?;

        self.position += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(distance) => self.size()?.checked_add_signed(distance),
        };

        self.position = position.ok_or_else(invalid_offset)?;
        Ok(self.position)
    }
}

impl fmt::Debug for File {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("File")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}
