//! The `[log]` sections: the level, the format and the rotation of the log.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Problem;
use crate::checks::within;

/// `[log]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LogConfig {
    /// Minimum log level: `trace`, `debug`, `info`, `warn` or `error`. `critical` and `fatal` are
    /// aliases of `error`.
    #[schemars(with = "String")]
    pub level: logger::Level,
    /// Log format: `text` (TiDB's unified log format) or `json`.
    #[schemars(with = "String")]
    pub format: logger::Format,
    /// The log file and its rotation.
    pub file: LogFileConfig,
}

/// `[log.file]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LogFileConfig {
    /// Path of the log file. If empty, the log goes to standard error.
    pub filename: String,
    /// Size in MiB at which the log file is rotated to a name such as
    /// `tikv-2026-11-22T16-40-00.123.log` (UTC). 0 disables rotation. Also applies to
    /// `slow-log-file`.
    pub max_size: u64,
    /// Number of days to keep rotated log files. 0 keeps them forever. Set this or `max-backups` if
    /// nothing else removes old logs.
    pub max_days: u64,
    /// Number of rotated log files to keep. 0 keeps all.
    pub max_backups: usize,
}

impl Default for LogFileConfig {
    fn default() -> Self {
        LogFileConfig {
            filename: String::new(),
            max_size: 300,
            max_days: 0,
            max_backups: 0,
        }
    }
}

impl LogConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let file = &self.file;
        within(
            problems,
            "log.file.max-size",
            &file.max_size,
            &0,
            &(1 << 20),
        );
        within(problems, "log.file.max-days", &file.max_days, &0, &36_500);
        let backups = &file.max_backups;
        within(problems, "log.file.max-backups", backups, &0, &1_000_000);
    }
}
