//! The settings of a node, from the crate `node_config`. [`NodeConfig`] has all of them.

pub use node_config::{
    ApiConfig, BackupConfig, BlockCacheConfig, CdcConfig, Config, CoprocessorConfig,
    EmbeddedEtcdConfig, EmbeddedPdConfig, ExtraConfig, ExtraGcConfig, ExtraRaftstoreConfig,
    ExtraRocksdbConfig, ExtraSecurityConfig, ExtraServerConfig, ExtraSplitConfig, ImportConfig,
    LoadSplitConfig, Loaded, LogBackupConfig, LogConfig, LogFileConfig, MemoryPlan, NodeConfig,
    PdConfig, Problem, RaftEngineConfig, RaftstoreConfig, ReadPoolConfig, RedactInfoLog,
    RedactName, ResolvedTsConfig, SecurityConfig, ServerConfig, StorageConfig,
    UnifiedReadPoolConfig, reference,
};
