//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod api;
mod backup;
mod change_feed;
mod config;
mod controller;
mod error;
mod file;
mod gc;
mod info;
mod load;
mod load_split;
mod memory;
mod placement;
pub mod reference;
mod regions;
mod resolved_ts;
mod rocksdb;
mod sections;
mod share;
mod sizing;
pub mod sys;
mod tikv;

pub use api::ApiConfig;
pub use backup::{BackupConfig, ImportConfig};
pub use change_feed::{CdcConfig, LogBackupConfig};
pub use config::{Config, Problem};
pub use controller::{ConfigController, Persist};
pub use error::{Error, Result};
pub use gc::GcConfig;
pub use load::Loaded;
pub use load_split::LoadSplitConfig;
pub use memory::MemoryPlan;
pub use placement::{EmbeddedEtcdConfig, EmbeddedPdConfig, PdConfig};
pub use regions::CoprocessorConfig;
pub use resolved_ts::ResolvedTsConfig;
pub use rocksdb::RocksdbConfig;
pub use sections::{
    BlockCacheConfig, LogConfig, LogFileConfig, RaftstoreConfig, ReadPoolConfig, RedactInfoLog,
    RedactName, SecurityConfig, ServerConfig, StorageConfig, UnifiedReadPoolConfig,
    encryption_problems,
};
pub use sizing::RaftEngineConfig;
pub use sys::raise_open_file_limit;

/// The TiKV release whose behaviour clients can rely on; they select features by this version.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
