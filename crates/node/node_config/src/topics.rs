//! Reads a [`NodeConfig`] by topic, so that no other crate needs to know which of its two structs
//! has a setting.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::time::Duration;

use online_config::{ReadableDuration, ReadableSize};

use crate::{ApiConfig, CdcConfig, Config, LogBackupConfig, NodeConfig};

impl Deref for NodeConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.base
    }
}

impl NodeConfig {
    /// Returns `[api]`.
    pub fn api(&self) -> &ApiConfig {
        &self.extra.api
    }

    /// Returns `[cdc]`.
    pub fn cdc(&self) -> &CdcConfig {
        &self.extra.cdc
    }

    /// Returns `[cdc]` with its derived values filled in.
    pub fn effective_cdc(&self) -> CdcConfig {
        self.extra.cdc.effective(self.memory_plan().limit)
    }

    /// Returns `[log-backup]`.
    pub fn log_backup(&self) -> &LogBackupConfig {
        &self.extra.log_backup
    }

    /// Returns `[security.encryption]`.
    pub fn encryption(&self) -> &encryption::Config {
        &self.extra.security.encryption
    }

    /// Returns `security.node-names`.
    pub fn node_names(&self) -> &BTreeSet<String> {
        &self.extra.security.node_names
    }

    /// Returns whether `gc.ratio-threshold` has switched GC off.
    pub fn is_gc_paused(&self) -> bool {
        self.extra.gc.ratio_threshold < 0.0
    }

    /// Returns the size from which values go to blob files, or `None` if none do.
    pub fn min_blob_bytes(&self) -> Option<u64> {
        self.extra.rocksdb.min_blob_bytes(&self.storage)
    }

    /// Returns `rocksdb.scrub-interval`.
    pub fn scrub_interval(&self) -> Duration {
        self.extra.rocksdb.scrub_interval.0
    }

    /// Returns `rocksdb.scrub-bytes-per-sec`.
    pub fn scrub_bytes_per_sec(&self) -> u64 {
        self.extra.rocksdb.scrub_bytes_per_sec.0
    }

    /// Returns `split.cpu-threshold`.
    pub fn split_cpu_threshold(&self) -> f64 {
        self.extra.split.cpu_threshold
    }

    /// Returns `raftstore.max-inline-round-time`.
    pub fn max_inline_round_time(&self) -> ReadableDuration {
        self.extra.raftstore.max_inline_round_time
    }

    /// Returns `server.enable-links`.
    pub fn enable_links(&self) -> bool {
        self.extra.server.enable_links
    }

    /// Returns `server.status-max-body-size`.
    pub fn status_max_body_size(&self) -> ReadableSize {
        self.extra.server.status_max_body_size
    }
}
