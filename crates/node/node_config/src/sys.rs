//! System resources: memory, CPUs and disk space.
//!
//! They are read at startup or for a heartbeat to PD, never on the request path.

use std::path::Path;

use rustix::process::{Resource, getrlimit, setrlimit};

/// Used when the total memory cannot be determined.
const FALLBACK_MEMORY: u64 = 4 << 30;

/// Returns the memory available to this process: the machine's total, or the cgroup limit if lower.
pub fn memory_total() -> u64 {
    let machine = std::fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| meminfo(&text));
    let group = diagnostics::memory_limit();
    let total = machine.unwrap_or(FALLBACK_MEMORY);
    group.map_or(total, |group| group.min(total))
}

fn meminfo(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: u64 = line.split_ascii_whitespace().nth(1)?.parse().ok()?;
    kib.checked_mul(1024)
}

/// Returns the number of files that this process may have open.
pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises this process's open file limit as far as it may, so that RocksDB can keep more SSTs open.
/// To be called before a node starts.
pub fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If the system rejects that, the limits are derived from the old value.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Returns the number of CPUs available to this process.
pub fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The total size.
    pub capacity: u64,
    /// The bytes available to an unprivileged user.
    pub available: u64,
    /// The total number of inodes; 0 if the file system has no limit.
    pub files: u64,
    /// The number of free inodes.
    pub free_files: u64,
}

/// Returns the space of the file system that holds `path`.
pub fn disk_space(path: &Path) -> std::io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(path)?;
    let block = if stats.f_frsize == 0 {
        stats.f_bsize
    } else {
        stats.f_frsize
    };
    Ok(DiskSpace {
        capacity: stats.f_blocks.saturating_mul(block),
        available: stats.f_bavail.saturating_mul(block),
        files: stats.f_files,
        free_files: stats.f_favail,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_is_in_kib() {
        assert_eq!(
            meminfo("MemFree: 1 kB\nMemTotal:       2048 kB\n"),
            Some(2048 * 1024)
        );
        assert_eq!(meminfo("MemTotal: many kB\n"), None);
        assert_eq!(meminfo(""), None);
    }

    #[test]
    fn system_resources_are_nonzero() {
        assert!(memory_total() > 0);
        assert!(cpu_count() > 0);
        let space = disk_space(Path::new("/")).unwrap();
        assert!(space.capacity >= space.available);
    }
}
