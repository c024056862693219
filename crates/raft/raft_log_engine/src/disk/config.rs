//! The configuration of the on-disk log. Keys have the names of TiKV's `[raft-engine]` section
//! where the meaning is the same.
//!
//! The defaults suit a small machine: an idle log takes 2 MiB of disk and very little memory.

use std::path::PathBuf;

use online_config::ReadableSize;
use serde::{Deserialize, Serialize};

/// The configuration of a [`DiskLog`](crate::DiskLog).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Directory of the Raft log files, created if it does not exist. It has no default, because
    /// each log needs its own directory.
    pub dir: PathBuf,
    /// Size at which a Raft log file is closed and the next one started. Space is reclaimed file by
    /// file, so smaller files release it earlier. Larger files rotate less often, and each rotation
    /// costs 2 extra syncs. Default 32 MiB, from 4 KiB to 1 GiB.
    pub target_file_size: ReadableSize,
    /// Total size of the Raft log files above which [`reclaim`](crate::RaftLog::reclaim) rewrites
    /// the live entries of the oldest files and asks regions to compact their logs. A higher value
    /// suits followers that are often down; a lower one speeds up restarts. Default 512 MiB, at
    /// least 2 files.
    pub purge_threshold: ReadableSize,
    /// Number of threads that read the Raft log files at start-up. Default 4, from 1 to 256.
    pub recovery_threads: usize,
    /// Size of a batch's entries at or above which they are compressed. 0 disables compression.
    /// Default 8 KiB.
    pub batch_compression_threshold: ReadableSize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            dir: PathBuf::new(),
            target_file_size: ReadableSize::mb(32),
            purge_threshold: ReadableSize::mb(512),
            recovery_threads: 4,
            batch_compression_threshold: ReadableSize::kb(8),
        }
    }
}

impl Config {
    /// Returns one message for each invalid setting, with its name, value and range. An unset `dir`
    /// is reported only when the log is opened, so that the caller can fill it in until then.
    #[must_use]
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut within = |name: &str, value: u64, low: u64, high: u64| {
            if !(low..=high).contains(&value) {
                problems.push(format!(
                    "{name} is {value}, it must be from {low} to {high}"
                ));
            }
        };
        let file = self.target_file_size.0;
        within("target-file-size", file, 4 << 10, 1 << 30);
        let files = self.purge_threshold.0;
        within("purge-threshold", files, file.saturating_mul(2), 1 << 50);
        within("recovery-threads", self.recovery_threads as u64, 1, 256);
        let threshold = self.batch_compression_threshold.0;
        within("batch-compression-threshold", threshold, 0, 1 << 30);
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_all_problems_are_reported() {
        assert_eq!(Config::default().validate(), Vec::<String>::new());
        let config = Config {
            target_file_size: ReadableSize(100),
            purge_threshold: ReadableSize(0),
            recovery_threads: 0,
            ..Config::default()
        };
        let problems = config.validate();
        assert_eq!(problems.len(), 3, "{problems:?}");
        assert_eq!(
            problems[1],
            "purge-threshold is 0, it must be from 200 to 1125899906842624"
        );
    }
}
