//! Detects disk-full errors from which RocksDB does not recover.
//!
//! RocksDB checks every few seconds whether a full disk has free space again, and then resumes by
//! itself. It does not after failing to create the next WAL file, or after an attempt to resume
//! that has met the full disk again. It then rejects every write until it is reopened. While the
//! disk is still full, reopening would fail too, so the error stays `NoSpace` and reads continue.
//! Once there is free space, it becomes an ordinary I/O error.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use data_files::Obsolete;
use engine_traits::Error;
use parking_lot::Mutex;
use runtime::{Clock, Instant};

/// A name that RocksDB treats as its own leftover temporary file, and removes when it opens.
const PROBE: &str = "000000.dbtmp";
/// Bytes that must fit.
const PROBE_BYTES: usize = 64 << 10;

/// RocksDB tries to resume every 5 s. If it has had the space for this long, it has given up.
const RESUME_MAX: Duration = Duration::from_secs(15);
/// A write that has found the disk full is retried much sooner than this.
const RETRY_GAP_MAX: Duration = Duration::from_secs(5);

/// Watches the writes of one engine that find the disk full.
#[derive(Default)]
pub(crate) struct DiskFull {
    /// The first and the last of the consecutive failures although there was space to resume.
    stuck: Mutex<Option<(Instant, Instant)>>,
}

impl DiskFull {
    /// Converts the error of a write to the engine in `directory`, which needs `resume_bytes` of
    /// free space to resume.
    pub(crate) fn write_error(&self, directory: &Path, resume_bytes: u64, error: Error) -> Error {
        let text = match error {
            Error::NoSpace(text) => text,
            error => return error,
        };
        let could_resume = has_space(directory, resume_bytes);
        let has_given_up = self.has_given_up(could_resume, Clock::system().now());
        if (has_given_up || is_permanent(&text)) && has_free_space(directory) {
            return Error::Io(format!(
                "the disk has free space again, but the engine must be reopened to accept writes: {text}"
            ));
        }
        Error::NoSpace(text)
    }

    /// Records a failed write.
    fn has_given_up(&self, could_resume: bool, now: Instant) -> bool {
        let mut stuck = self.stuck.lock();
        let continued = stuck.filter(|(_, last)| now <= *last + RETRY_GAP_MAX);
        let first = continued.map_or(now, |(first, _)| first);
        *stuck = could_resume.then_some((first, now));
        could_resume && now >= first + RESUME_MAX
    }
}

/// Returns whether the file system of `directory` reports room for a new file of `bytes`.
pub(crate) fn has_space(directory: &Path, bytes: u64) -> bool {
    space_for_new_file(directory).is_some_and(|space| space >= bytes)
}

/// Returns the free space of the file system of `directory`, or 0 if it has no room for a file.
pub(crate) fn free_bytes(directory: &Path) -> u64 {
    space_for_new_file(directory).unwrap_or(0)
}

fn space_for_new_file(directory: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(directory).ok()?;

    let has_inodes = disk.f_files == 0 || disk.f_favail > 0;
    has_inodes.then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Only the message of the RocksDB error shows this.
fn is_permanent(text: &str) -> bool {
    text.contains("While open a file for appending") && text.contains(".log")
}

fn has_free_space(directory: &Path) -> bool {
    let path = directory.join(PROBE);
    let written = File::create(&path).and_then(|mut file| {
        file.write_all(&[0; PROBE_BYTES])?;
        file.sync_data()
    });
    // On a full disk the file may not exist.
    let _ = Obsolete::TempFile.remove(&path);
    written.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_has_given_up_when_writes_keep_failing_beside_free_space() {
        let (watch, start) = (DiskFull::default(), Clock::system().now());
        let first_verdict = |mut seconds: std::ops::Range<u64>, could_resume| {
            seconds.find(|it| watch.has_given_up(could_resume, start + Duration::from_secs(*it)))
        };
        assert_eq!(first_verdict(0..60, false), None);
        assert_eq!(first_verdict(60..70, true), None);
        // The engine has resumed in between.
        assert_eq!(first_verdict(90..100, true), None);
        assert_eq!(first_verdict(100..101, false), None);
        assert_eq!(first_verdict(101..200, true), Some(116));
    }

    #[test]
    fn only_failure_to_create_a_wal_file_is_permanent() {
        let prefix =
            "IO error: No space left on device: While open a file for appending: /d/000012";
        assert!(is_permanent(&format!(
            "{prefix}.log: No space left on device"
        )));
        assert!(!is_permanent(&format!(
            "{prefix}.sst: No space left on device"
        )));
        let appending = "IO error: No space left on device: While appending to file: /d/000012.log";
        assert!(!is_permanent(appending));
    }
}
