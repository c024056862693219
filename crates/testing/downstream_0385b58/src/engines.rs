//! Implements traits of the node with their required members only.

use std::path::Path;

use engine_mem::MemEngine;
use server::config::Config;
use server::{Engines, HeapProfiler};

/// Keeps all data in memory.
pub struct MemEngines;

impl Engines for MemEngines {
    type Kv = MemEngine;
    type Pd = MemEngine;

    fn open_kv(&self, _path: &Path, _config: &Config) -> server::Result<MemEngine> {
        Ok(MemEngine::new())
    }

    fn open_pd(&self, _path: &Path, _config: &Config) -> server::Result<MemEngine> {
        Ok(MemEngine::new())
    }
}

/// The heap profiler of a program whose allocator takes no profiles.
pub struct NoHeapProfiler;

impl HeapProfiler for NoHeapProfiler {
    fn is_active(&self) -> Result<bool, String> {
        Ok(false)
    }

    fn set_active(&self, _active: bool) -> Result<(), String> {
        Err("the allocator takes no profiles".to_owned())
    }

    fn dump(&self, _path: &Path) -> Result<(), String> {
        Err("the allocator takes no profiles".to_owned())
    }
}
