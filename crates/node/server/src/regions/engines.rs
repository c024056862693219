//! Opens the storage engines of a node.
//!
//! This is a trait so that tests can run a node in memory; production uses RocksDB.

use std::path::Path;

use data_files::DataFiles;
use engine_rocks::{RocksEngine, Role, open_engine, verify_database};
use engine_traits::KvEngine;
use node_config::{Config, NodeConfig, Result};

/// All that a node knows about an engine that it opens.
#[non_exhaustive]
pub struct EngineOptions<'a> {
    /// The directory of the engine.
    pub path: &'a Path,
    /// The configuration at startup.
    pub config: &'a NodeConfig,
    /// Whether the node's regions have a Raft log, which has every write before the engine does.
    pub has_raft_log: bool,
    /// Encrypts the files, if the data directory has keys.
    pub(crate) data_files: DataFiles,
}

/// Opens the engines of a node.
///
/// A node calls the methods that take [`EngineOptions`], which by default call those without. An
/// implementation that wraps RocksDB should pass the options on to [`RocksEngines`], so that all
/// settings apply.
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

    /// Opens the key-value engine.
    fn open_kv_with(&self, options: &EngineOptions<'_>) -> Result<Self::Kv> {
        let _keys = options.data_files.lend(options.path);
        self.open_kv(options.path, options.config)
    }

    /// Opens the engine of the embedded PD.
    fn open_pd_with(&self, options: &EngineOptions<'_>) -> Result<Self::Pd> {
        let _keys = options.data_files.lend(options.path);
        self.open_pd(options.path, options.config)
    }

    /// Verifies the engine of the embedded PD, as [`verify_pd`](Self::verify_pd) describes.
    fn verify_pd_with(&self, options: &EngineOptions<'_>) -> Result<()> {
        let _keys = options.data_files.lend(options.path);
        self.verify_pd(options.path)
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
        Ok(verify_database(
            path,
            &Config::pd_engine(),
            DataFiles::borrow_for(path),
        )?)
    }

    /// With a Raft log, the engine is fenced against the versions that would ignore the log, and
    /// keeps large values in blob files.
    fn open_kv_with(&self, options: &EngineOptions<'_>) -> Result<RocksEngine> {
        let role = if options.has_raft_log {
            let min_blob_bytes = options.config.min_blob_bytes();
            Role::Replicated { min_blob_bytes }
        } else {
            Role::Standalone
        };

        let config = options.config.kv_engine();
        Ok(open_engine(
            options.path,
            &config,
            role,
            options.data_files.clone(),
        )?)
    }

    fn open_pd_with(&self, options: &EngineOptions<'_>) -> Result<RocksEngine> {
        let files = options.data_files.clone();
        Ok(open_engine(
            options.path,
            &Config::pd_engine(),
            Role::Standalone,
            files,
        )?)
    }

    fn verify_pd_with(&self, options: &EngineOptions<'_>) -> Result<()> {
        let files = options.data_files.clone();
        Ok(verify_database(options.path, &Config::pd_engine(), files)?)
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
