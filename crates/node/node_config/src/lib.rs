//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod api;
mod backup;
mod change_feed;
mod checks;
mod config;
mod controller;
mod error;
mod exposure;
mod file;
mod gc;
mod info;
mod load;
mod load_split;
mod log;
mod memory;
mod placement;
mod raftstore;
mod read_pool;
pub mod reference;
mod regions;
mod resolved_ts;
mod rocksdb;
mod security;
mod server;
mod share;
mod sizing;
mod storage;
pub mod sys;
mod tikv;

pub use crate::raftstore::RaftstoreConfig;
pub use crate::security::{RedactInfoLog, RedactName, SecurityConfig, encryption_problems};
pub use crate::storage::{BlockCacheConfig, StorageConfig};
pub use api::ApiConfig;
pub use backup::{BackupConfig, ImportConfig};
pub use change_feed::{CdcConfig, LogBackupConfig};
pub use config::{Config, Problem};
pub use controller::{ConfigController, Persist};
pub use error::{Error, Result};
pub use gc::GcConfig;
pub use load::Loaded;
pub use load_split::LoadSplitConfig;
pub use log::{LogConfig, LogFileConfig};
pub use memory::{MemoryPlan, MemoryQuotas};
pub use placement::{EmbeddedEtcdConfig, EmbeddedPdConfig, PdConfig};
pub use read_pool::{ReadPoolConfig, UnifiedReadPoolConfig};
pub use regions::CoprocessorConfig;
pub use resolved_ts::ResolvedTsConfig;
pub use rocksdb::RocksdbConfig;
pub use server::ServerConfig;
pub use sizing::RaftEngineConfig;
pub use sys::raise_open_file_limit;

/// The TiKV release whose behaviour clients can rely on; they select features by this version.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
