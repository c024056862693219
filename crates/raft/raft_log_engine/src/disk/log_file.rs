//! One file of the log, plain or encrypted. Offsets and bytes are those of its content.
//!
//! raft-engine's default file system does the IO in both cases. The keystream depends only on the
//! offset, so a short write leaves no state behind.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use data_files::{Content, DataFiles};
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::zeros::ZEROS;

/// An open file.
pub(super) struct LogFile {
    on_disk: Arc<<DefaultFileSystem as FileSystem>::Handle>,
    content: Content,
    /// Whether an earlier process may have written it.
    is_reopened: bool,
}

impl LogFile {
    pub(super) fn create(files: &DataFiles, path: &Path) -> io::Result<LogFile> {
        let content = match files.encryptor() {
            Some(_) => files.create(path)?.content().clone(),
            None => Content::Plain,
        };

        Ok(LogFile {
            // This call keeps the header of the file.
            on_disk: Arc::new(DefaultFileSystem.create(path)?),
            content,
            is_reopened: false,
        })
    }

    pub(super) fn open(
        files: &DataFiles,
        path: &Path,
        permission: Permission,
    ) -> io::Result<LogFile> {
        let content = match files.encryptor() {
            Some(_) => files.open(path)?.content().clone(),
            None => Content::Plain,
        };

        Ok(LogFile {
            on_disk: Arc::new(DefaultFileSystem.open(path, permission)?),
            content,
            is_reopened: true,
        })
    }

    /// Makes a file of an earlier process safe to append to. That process may have written beyond
    /// its present end with the same keystream, or may not have encrypted at all.
    pub(super) fn prepare_append(&mut self, files: &DataFiles, path: &Path) -> io::Result<()> {
        let Some(encryptor) = files.encryptor().filter(|_| self.is_reopened) else {
            return Ok(());
        };

        let copy = encryptor.continue_file(path, self.size()? as u64)?;
        *self = LogFile {
            on_disk: Arc::new(DefaultFileSystem.open(path, Permission::ReadWrite)?),
            content: copy.content().clone(),
            is_reopened: false,
        };
        Ok(())
    }

    pub(super) fn size(&self) -> io::Result<usize> {
        let header_bytes = self.content.header_bytes() as usize;

        Ok(self.on_disk.file_size()?.saturating_sub(header_bytes))
    }

    pub(super) fn truncate(&self, size: usize) -> io::Result<()> {
        match self.content {
            // Zeros would complete its header, with a wrong checksum.
            Content::Absent => Ok(()),
            _ => self
                .on_disk
                .truncate(self.content.header_bytes() as usize + size),
        }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.on_disk.sync()
    }

    /// Writes zeros to preallocated space. They are not encrypted, like the space itself: that
    /// would reveal the keystream.
    pub(super) fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        let mut writer = DefaultFileSystem.new_writer(self.on_disk.clone())?;

        writer.seek(SeekFrom::Start(self.content.header_bytes() + range.start))?;
        writer.write_all(&ZEROS[..(range.end - range.start) as usize])
    }

    /// Returns a reader and writer at the start of the content.
    pub(super) fn cursor(&self) -> io::Result<Cursor> {
        let mut cursor = Cursor {
            on_disk: DefaultFileSystem.new_writer(self.on_disk.clone())?,
            content: self.content.clone(),
            offset: 0,
        };

        if cursor.content.header_bytes() > 0 {
            cursor.rewind()?;
        }
        Ok(cursor)
    }
}

/// A position in a file.
pub(super) struct Cursor {
    on_disk: <DefaultFileSystem as FileSystem>::Writer,
    content: Content,
    offset: u64,
}

impl Cursor {
    pub(super) fn is_encrypted(&self) -> bool {
        matches!(self.content, Content::Encrypted(_))
    }

    fn offset_on_disk(&self, offset: usize) -> usize {
        self.content.header_bytes() as usize + offset
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.on_disk.read(buffer)?;
        self.content.apply(self.offset, &mut buffer[..count])?;

        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = match self.content {
            Content::Plain => self.on_disk.write(bytes)?,
            _ => {
                let mut encrypted = bytes.to_vec();
                self.content.apply(self.offset, &mut encrypted)?;
                self.on_disk.write(&encrypted)?
            }
        };

        self.offset += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.on_disk.flush()
    }
}

impl Seek for Cursor {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let header_bytes = self.content.header_bytes();
        let target = match target {
            SeekFrom::Start(offset) => SeekFrom::Start(header_bytes + offset),
            relative => relative,
        };

        let offset = self.on_disk.seek(target)?.checked_sub(header_bytes);
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.on_disk.truncate(self.offset_on_disk(offset))?;

        self.offset = offset as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.on_disk.allocate(self.offset_on_disk(offset), size)
    }
}
