//! Slow fsyncs and write stalls for servers that another harness starts.

use std::ffi::OsString;

use tempfile::TempDir;

use crate::page_cache::PageCache;

/// Delays every fsync of the processes that run with its environment. It must outlive them.
pub struct SlowDisk {
    page_cache: PageCache,
    _home: TempDir,
}

impl SlowDisk {
    /// Compiles the shim. The disk is fast until [`SlowDisk::slow_down`].
    ///
    /// # Errors
    ///
    /// Fails without a C compiler.
    pub fn new() -> anyhow::Result<SlowDisk> {
        let home = TempDir::with_prefix("tikv-slow-disk-")?;
        let mut page_cache = PageCache::new(home.path(), home.path())?;
        page_cache.tracks_unsynced = false;

        Ok(SlowDisk {
            page_cache,
            _home: home,
        })
    }

    /// Returns the environment variables of a process that uses this disk.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = self.page_cache.environment();
        let flag = self.page_cache.stalled_wal_flag();
        variables.push(("STALLED_WAL_FLAG", flag.into()));

        variables
    }

    /// Adds 200 ms to every later fsync.
    ///
    /// # Errors
    ///
    /// Fails if the flag file cannot be created.
    pub fn slow_down(&self) -> std::io::Result<()> {
        self.page_cache.set_slow(true)
    }

    /// Adds 1 s to every later write to RocksDB's WAL. Apply then stalls, and the Raft log goes on.
    /// A store that bypasses its WAL is not affected.
    ///
    /// # Errors
    ///
    /// Fails if the flag file cannot be created.
    pub fn stall_wal(&self) -> std::io::Result<()> {
        std::fs::write(self.page_cache.stalled_wal_flag(), "")
    }
}
