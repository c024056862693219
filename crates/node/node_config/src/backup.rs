//! The settings of backups and restores.

use online_config::ReadableSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::checks::within;

/// `[backup]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct BackupConfig {
    /// Number of backup requests that the store runs at once, each on one thread. Raise it for
    /// faster backups on a large machine.
    pub num_threads: usize,
    /// A backup file ends at this many bytes of keys and values. Each thread needs as much free
    /// space in the data directory.
    pub sst_max_size: ReadableSize,
    /// The only places to which clients may make the store write backups, and from which they may
    /// make it download: directories, `s3://BUCKET/PREFIX`, `gcs://BUCKET/PREFIX`,
    /// `azure://CONTAINER/PREFIX` or `https://HOST/BUCKET/PREFIX`. If empty, any client can make it
    /// use any directory but its data directory, and any URL.
    pub allowed_storage: Vec<String>,
}

impl Default for BackupConfig {
    fn default() -> Self {
        BackupConfig {
            num_threads: 2,
            sst_max_size: ReadableSize::mb(64),
            allowed_storage: Vec::new(),
        }
    }
}

impl BackupConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        within(problems, "backup.num-threads", &self.num_threads, &1, &256);
        let (low, high) = (ReadableSize::kb(1), ReadableSize::gb(4));
        within(
            problems,
            "backup.sst-max-size",
            &self.sst_max_size,
            &low,
            &high,
        );
        let is_absolute = |place: &str| place.starts_with('/') || place.contains("://");
        for place in self.allowed_storage.iter().filter(|it| !is_absolute(it)) {
            let allowed = "must be an absolute path or a URL".to_owned();
            problems.push(Problem::new("backup.allowed-storage", place, allowed));
        }
    }
}

/// `[import]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ImportConfig {
    /// Number of backup files that the store downloads and rewrites at once, each on one thread. BR
    /// derives its own concurrency from it. Raise it for faster restores on a large machine.
    pub num_threads: usize,
}

impl Default for ImportConfig {
    fn default() -> Self {
        ImportConfig { num_threads: 4 }
    }
}

impl ImportConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        within(problems, "import.num-threads", &self.num_threads, &1, &256);
    }
}
