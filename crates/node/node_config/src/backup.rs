//! The settings of backups and restores.

use online_config::ReadableSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::checks::within;
use super::{Config, Problem};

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
    /// `azure://CONTAINER/PREFIX` or `https://HOST/BUCKET/PREFIX`. An empty list allows nothing,
    /// unless all ports of the server are on loopback: then it allows any URL, and any directory
    /// but the data directory.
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

impl Config {
    /// Returns whether clients may make the store use any backup storage. That is the default only
    /// for a server that other machines cannot reach.
    #[must_use]
    pub fn allows_any_storage(&self) -> bool {
        self.backup.allowed_storage.is_empty() && self.listens_only_on_loopback()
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

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("", true; "loopback")]
    #[test_case("backup.allowed-storage = ['/backups']", false; "loopback with a list")]
    #[test_case("server.addr = '192.0.2.1:1'", false; "beyond loopback")]
    fn any_storage_is_allowed_only_on_loopback(text: &str, expected: bool) {
        let config = Config::from_toml(text).unwrap().config;

        assert_eq!(config.allows_any_storage(), expected);
    }
}
