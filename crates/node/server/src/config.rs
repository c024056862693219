//! The settings of a node, from the crate `node_config`. [`Config`] has all of them.

pub use node_config::{
    ApiConfig, BackupConfig, BlockCacheConfig, CdcConfig, Config, CoprocessorConfig,
    EmbeddedEtcdConfig, EmbeddedPdConfig, Error, GcConfig, ImportConfig, LoadSplitConfig, Loaded,
    LogBackupConfig, LogConfig, LogFileConfig, MemoryPlan, PdConfig, Problem, RaftEngineConfig,
    RaftstoreConfig, ReadPoolConfig, RedactInfoLog, RedactName, ResolvedTsConfig, RocksdbConfig,
    SecurityConfig, ServerConfig, StorageConfig, UnifiedReadPoolConfig, reference,
};
