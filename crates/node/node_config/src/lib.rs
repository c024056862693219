//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod api;
mod backup;
mod base;
mod change_feed;
mod controller;
mod deprecated;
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
mod sys;
mod tikv;
mod topics;

pub use api::ApiConfig;
pub use backup::{BackupConfig, ImportConfig};
pub use base::{Config, Problem};
pub use change_feed::{CdcConfig, LogBackupConfig};
pub use error::{Error, Result};
pub use extra::{
    ExtraConfig, ExtraGcConfig, ExtraRaftstoreConfig, ExtraRocksdbConfig, ExtraSecurityConfig,
    ExtraServerConfig, ExtraSplitConfig,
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

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::controller::{ConfigController, Persist};
    pub use crate::extra::encryption_problems;

    /// The resources of the machine.
    pub mod sys {
        pub use crate::sys::{DiskSpace, cpu_count, disk_space, memory_total, open_file_limit};
    }
}

/// The TiKV release whose behaviour clients can rely on; they select features by this version.
pub const COMPATIBLE_VERSION: &str = "8.5.5";
