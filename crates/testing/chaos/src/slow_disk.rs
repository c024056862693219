//! Slow fsyncs for servers that another harness starts.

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
        Ok(SlowDisk {
            page_cache: PageCache::new(home.path(), home.path())?,
            _home: home,
        })
    }

    /// Returns the environment variables of a process that uses this disk.
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        self.page_cache.environment()
    }

    /// Adds 200 ms to every later fsync.
    ///
    /// # Errors
    ///
    /// Fails if the flag file cannot be created.
    pub fn slow_down(&self) -> std::io::Result<()> {
        self.page_cache.set_slow(true)
    }
}
