//! Opens the storage engines of a node.
//!
//! This is a trait so that tests can run a node in memory; production uses RocksDB.

use std::path::Path;

use engine_rocks::RocksEngine;
use engine_rocks::internal::verify_database;
use engine_traits::KvEngine;
use node_config::{Config, Result};

/// Opens the engines of a node.
pub trait Engines {
    /// The key-value engine.
    type Kv: KvEngine;
    /// The engine of the embedded PD.
    type Pd: KvEngine;

    /// Opens the key-value engine.
    fn open_kv(&self, path: &Path, config: &Config) -> Result<Self::Kv>;

    /// Opens the engine of the embedded PD.
    fn open_pd(&self, path: &Path, config: &Config) -> Result<Self::Pd>;

    /// Finds the damage for which the embedded PD would not start, and changes nothing. A node
    /// calls this before it opens any engine. By default it checks nothing.
    fn verify_pd(&self, path: &Path) -> Result<()> {
        let _ = path;
        Ok(())
    }

    /// Unused: a node opens the engine of its embedded PD at startup, with [`Engines::open_pd`].
    fn opens_pd_later(&self) -> Option<OpenPd<Self::Pd>> {
        None
    }

    /// Returns a function that resizes the block cache of `engine` online, or `None` if that is not
    /// supported.
    fn resize_cache(&self, engine: &Self::Kv) -> Option<ResizeCache> {
        let _ = engine;
        None
    }

    /// Returns a function that changes the number of flushes and compactions that `engine` runs at
    /// once, or `None` if that is not supported.
    fn resize_background_jobs(&self, engine: &Self::Kv) -> Option<ResizeBackgroundJobs> {
        let _ = engine;
        None
    }
}

/// RocksDB for replicated regions, fenced so that versions that would ignore the Raft logs cannot
/// open it.
pub(crate) struct FencedRocks {
    /// `None` keeps all values in the SSTs.
    pub(crate) min_blob_bytes: Option<u64>,
}

impl Engines for FencedRocks {
    type Kv = RocksEngine;
    type Pd = RocksEngine;

    fn open_kv(&self, path: &Path, config: &Config) -> Result<RocksEngine> {
        let config = config.kv_engine();
        let opened = RocksEngine::open_fenced_with_blobs(path, &config, self.min_blob_bytes);
        Ok(opened?)
    }

    fn open_pd(&self, path: &Path, config: &Config) -> Result<RocksEngine> {
        RocksEngines.open_pd(path, config)
    }

    fn verify_pd(&self, path: &Path) -> Result<()> {
        RocksEngines.verify_pd(path)
    }

    fn resize_cache(&self, engine: &RocksEngine) -> Option<ResizeCache> {
        RocksEngines.resize_cache(engine)
    }

    fn resize_background_jobs(&self, engine: &RocksEngine) -> Option<ResizeBackgroundJobs> {
        RocksEngines.resize_background_jobs(engine)
    }
}

/// Opens the engine of an embedded PD.
pub type OpenPd<P> = Box<dyn Fn(&Path) -> Result<P> + Send + Sync>;

/// Sets the capacity of a block cache in bytes.
pub type ResizeCache = Box<dyn Fn(u64) + Send + Sync>;

/// Sets the number of an engine's background jobs.
pub type ResizeBackgroundJobs = Box<dyn Fn(i32) + Send + Sync>;

/// RocksDB in the data directory.
#[derive(Clone, Copy, Debug)]
pub struct RocksEngines;

impl Engines for RocksEngines {
    type Kv = RocksEngine;
    type Pd = RocksEngine;

    fn open_kv(&self, path: &Path, config: &Config) -> Result<RocksEngine> {
        Ok(RocksEngine::open(path, &config.kv_engine())?)
    }

    fn open_pd(&self, path: &Path, _: &Config) -> Result<RocksEngine> {
        Ok(RocksEngine::open(path, &Config::pd_engine())?)
    }

    fn verify_pd(&self, path: &Path) -> Result<()> {
        Ok(verify_database(path, &Config::pd_engine())?)
    }

    fn opens_pd_later(&self) -> Option<OpenPd<RocksEngine>> {
        Some(Box::new(|path| {
            Ok(RocksEngine::open(path, &Config::pd_engine())?)
        }))
    }

    fn resize_cache(&self, engine: &RocksEngine) -> Option<ResizeCache> {
        let cache = engine.block_cache();
        Some(Box::new(move |bytes| cache.set_capacity(bytes)))
    }

    fn resize_background_jobs(&self, engine: &RocksEngine) -> Option<ResizeBackgroundJobs> {
        let engine = engine.clone();

        Some(Box::new(move |jobs| {
            if let Err(error) = engine.set_background_jobs(jobs) {
                tracing::warn!(%error, "RocksDB cannot record its new number of background jobs");
            }
        }))
    }
}
