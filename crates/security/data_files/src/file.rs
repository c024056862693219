//! A file whose offsets, lengths and bytes are those of its content, with or without encryption.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fmt, fs};

use crate::encryptor::{Content, NewHeader};

/// A write is encrypted in a copy, which has at most this size.
const WRITE_BYTES_MAX: usize = 1 << 20;

const BLANK_CHECK_BYTES: usize = 64 << 10;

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
    /// Wraps a file whose header says `content`.
    pub fn new(file: fs::File, content: Content) -> File {
        File {
            file,
            content,
            position: 0,
        }
    }

    /// Creates or empties a file, and opens it for reading and writing. It is plain without a
    /// `header`.
    pub fn create(path: &Path, header: Option<NewHeader>) -> io::Result<File> {
        let mut options = fs::File::options();
        options.read(true).write(true).create(true).truncate(true);
        let mut file = options.open(path)?;

        let Some(header) = header else {
            return Ok(File::new(file, Content::Plain));
        };

        // Without the sync, a power loss could keep later pages and lose the header. The file would
        // then pass for a plain one.
        file.write_all(&header.bytes)?;
        file.sync_data()?;

        Ok(File::new(file, Content::Encrypted(header.keystream)))
    }

    /// Returns how the content is stored.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the file as it is on disk, for syncs and for advice to the page cache.
    pub fn on_disk(&self) -> &fs::File {
        &self.file
    }

    /// Returns the length of the content.
    pub fn size(&self) -> io::Result<u64> {
        let on_disk = self.file.metadata()?.len();

        Ok(on_disk.saturating_sub(self.content.header_bytes()))
    }

    /// Sets the length of the content.
    pub fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_len(self.offset_on_disk(size)?)
    }

    /// Makes the content and its length durable.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Returns whether the content in `range` has only zeros on disk, as space has that was
    /// preallocated, or lost in a power loss. The range may exceed the file.
    pub fn is_blank(&self, range: Range<u64>) -> io::Result<bool> {
        let mut buffer = vec![0; BLANK_CHECK_BYTES];
        let mut offset = range.start;

        while offset < range.end {
            let wanted = (range.end - offset).min(BLANK_CHECK_BYTES as u64) as usize;
            let on_disk = self.offset_on_disk(offset)?;
            let count = self.file.read_at(&mut buffer[..wanted], on_disk)?;

            if count == 0 {
                break;
            }
            if buffer[..count].iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            offset += count as u64;
        }
        Ok(true)
    }

    /// Returns whether the whole content is blank: see [`File::is_blank`].
    pub fn is_all_blank(&self) -> io::Result<bool> {
        self.is_blank(0..u64::MAX)
    }

    fn offset_on_disk(&self, offset: u64) -> io::Result<u64> {
        let shifted = offset.checked_add(self.content.header_bytes());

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
        if let Content::Plain = self.content {
            return self.file.write_at(data, offset);
        }

        let mut encrypted = data[..data.len().min(WRITE_BYTES_MAX)].to_vec();
        self.content.apply(offset, &mut encrypted)?;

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
