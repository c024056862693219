//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod api;
mod backup;
mod base;
mod change_feed;
mod controller;
mod error;
mod extra;
mod file;
mod info;
mod load;
mod load_split;
mod memory;
mod node;
mod placement;
pub mod reference;
mod regions;
mod resolved_ts;
mod sections;
mod share;
mod sizing;
pub mod sys;
mod tikv;
mod topics;

pub use api::ApiConfig;
pub use backup::{BackupConfig, ImportConfig};
pub use base::{Config, Problem};
pub use change_feed::{CdcConfig, LogBackupConfig};
pub use controller::{ConfigController, Persist};
pub use error::{Error, Result};
pub use extra::{
    ExtraConfig, ExtraGcConfig, ExtraRaftstoreConfig, ExtraRocksdbConfig, ExtraSecurityConfig,
    ExtraServerConfig, ExtraSplitConfig, encryption_problems,
};
pub use load::Loaded;
pub use load_split::LoadSplitConfig;
pub use memory::MemoryPlan;
pub use node::NodeConfig;
pub use placement::{EmbeddedEtcdConfig, EmbeddedPdConfig, PdConfig};
pub use regions::CoprocessorConfig;
pub use resolved_ts::ResolvedTsConfig;
pub use sections::{
    BlockCacheConfig, LogConfig, LogFileConfig, RaftstoreConfig, ReadPoolConfig, RedactInfoLog,
    RedactName, SecurityConfig, ServerConfig, StorageConfig, UnifiedReadPoolConfig,
};
pub use sizing::RaftEngineConfig;
pub use sys::raise_open_file_limit;

/// The TiKV release whose behaviour clients can rely on; they select features by this version.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
