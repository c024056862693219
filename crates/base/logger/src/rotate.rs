//! Log rotation: a full log file is rotated, and backups are removed when they are too many or too
//! old.
//!
//! 1. The active file always has the configured name. Rotation is one `rename` within its
//!    directory, followed by creating a new file. A crash in between leaves no active file, and the
//!    next start creates one: no line is lost or duplicated.
//! 2. A line is never split: the size is checked before a line is written, and the line that fills
//!    a file still goes into it.
//! 3. If rotation fails, writing continues in the same file, and rotation is retried once it has
//!    grown further: an oversized log is better than none.
//! 4. Only files whose names have exactly the backup format are ever removed. A backup name
//!    contains its time in UTC, so names sort by time regardless of file system timestamps.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use crate::{
    setup::UnixMillis,
    sink::open_file,
    timestamp::{FILE_STAMP_LEN, FileStamp},
};

/// After a failed rotation, the file may grow by its limit divided by this before the next attempt.
const RETRY_PART: u64 = 16;
const MILLIS_PER_DAY: u64 = 86_400_000;

/// When log files are rotated, and which backups are kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rotation {
    /// Size in bytes at which a file is rotated; 0 disables rotation.
    pub max_bytes: u64,
    /// Days for which backups are kept; 0 keeps them forever.
    pub max_days: u64,
    /// Number of backups to keep; 0 keeps all.
    pub max_backups: usize,
}

/// A log file that rotates itself and removes old backups.
pub(crate) struct RotatingFile {
    path: PathBuf,
    file: File,
    size: u64,
    /// The size at which the file is rotated.
    full_at: u64,
    rotation: Rotation,
    clock: UnixMillis,
}

impl RotatingFile {
    /// Opens `path` for appending and removes its expired backups.
    pub(crate) fn open(path: &Path, rotation: Rotation, clock: UnixMillis) -> io::Result<Self> {
        let file = open_file(path)?;
        let metadata = file.metadata()?;
        // A terminal or a pipe has no size and cannot be renamed.
        let full_at = match rotation.max_bytes {
            0 => u64::MAX,
            _ if !metadata.is_file() => u64::MAX,
            bytes => bytes,
        };
        let this = Self {
            path: path.to_owned(),
            file,
            size: metadata.len(),
            full_at,
            rotation,
            clock,
        };
        if full_at != u64::MAX {
            this.remove_old();
        }
        Ok(this)
    }

    fn rotate_if_full(&mut self) {
        if self.size < self.full_at {
            return;
        }
        match self.rotate() {
            Ok(()) => self.remove_old(),
            Err(_) => {
                let more = (self.rotation.max_bytes / RETRY_PART).max(1);
                self.full_at = self.size.saturating_add(more);
            }
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mut now = (self.clock)();
        let mut backup = self.backup(now);
        // After two rotations in one millisecond, or a clock jump backwards, `rename` would replace
        // a backup.
        while backup.try_exists()? {
            now += 1;
            backup = self.backup(now);
        }
        match fs::rename(&self.path, &backup) {
            Ok(()) => {}
            // Another process moved the file away, so only a new file is needed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        // Until the new file is open, lines continue to go to the backup.
        self.file = open_file(&self.path)?;
        self.size = self.file.metadata()?.len();
        self.full_at = self.rotation.max_bytes;
        Ok(())
    }

    /// Returns the backup name: `tikv.log` becomes `tikv-2026-11-22T16-40-00.123.log`.
    fn backup(&self, now: u64) -> PathBuf {
        let (stem, extension) = name_parts(&self.path);
        let name = format!("{stem}-{}{extension}", FileStamp(now));
        self.path.with_file_name(name)
    }

    /// Removes backups that are too old or too many. Errors are ignored, because the logger has
    /// nowhere to report them.
    fn remove_old(&self) {
        let backups = backups(&self.path);
        let too_many = match self.rotation.max_backups {
            0 => 0,
            kept => backups.len().saturating_sub(kept),
        };
        let oldest = match self.rotation.max_days {
            0 => String::new(),
            days => {
                let age = days.saturating_mul(MILLIS_PER_DAY);
                FileStamp((self.clock)().saturating_sub(age)).to_string()
            }
        };
        for (position, (stamp, path)) in backups.iter().enumerate() {
            if position < too_many || *stamp < oldest {
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// Returns the parts of a backup name before and after the time.
fn name_parts(path: &Path) -> (String, String) {
    let lossy = |part: &std::ffi::OsStr| part.to_string_lossy().into_owned();
    let stem = path.file_stem().map(lossy).unwrap_or_default();
    let extension = path.extension().map(lossy);
    (
        stem,
        extension.map(|text| format!(".{text}")).unwrap_or_default(),
    )
}

/// Returns the backups of a log file with the times in their names, the oldest first.
pub(crate) fn backups(path: &Path) -> Vec<(String, PathBuf)> {
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let Ok(entries) = fs::read_dir(directory) else {
        return Vec::new();
    };
    let (stem, extension) = name_parts(path);
    let mut backups: Vec<(String, PathBuf)> = entries
        .flatten()
        .filter_map(|entry| {
            let name = entry.file_name();
            let stamp = stamp_of(name.to_str()?, &stem, &extension)?;
            Some((stamp.to_owned(), entry.path()))
        })
        .collect();
    backups.sort();
    backups
}

/// Returns the time in a file name, if it is a backup name.
fn stamp_of<'a>(name: &'a str, stem: &str, extension: &str) -> Option<&'a str> {
    let stamp = name
        .strip_prefix(stem)?
        .strip_prefix('-')?
        .strip_suffix(extension)?;
    const PATTERN: &[u8; FILE_STAMP_LEN] = b"0000-00-00T00-00-00.000";
    let fits = stamp.len() == FILE_STAMP_LEN
        && stamp
            .bytes()
            .zip(PATTERN)
            .all(|(byte, pattern)| match pattern {
                b'0' => byte.is_ascii_digit(),
                fixed => byte == *fixed,
            });
    fits.then_some(stamp)
}

impl Write for RotatingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.rotate_if_full();
        let written = self.file.write(bytes)?;
        self.size += written as u64;
        Ok(written)
    }

    /// Writes the line in one piece, so that a file ends with a complete line.
    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        self.rotate_if_full();
        self.file.write_all(line)?;
        self.size += line.len() as u64;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests;
