//! The log configuration. Plain data.

use std::{fmt, path::PathBuf, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tracing::level_filters::LevelFilter;

use crate::{redact::RedactMode, rotate::Rotation};

/// The log configuration of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Config {
    /// Less severe events are not written, except those of [`SLOW_LOG`](crate::SLOW_LOG), which
    /// have their own threshold.
    pub level: Level,
    /// The line format.
    pub format: Format,
    /// The file to append to; `None` means standard error. Its mode is set to 0600, even if it
    /// already exists, because a log may contain keys.
    pub file: Option<PathBuf>,
    /// The file for [`SLOW_LOG`](crate::SLOW_LOG) events, also with mode 0600. With `None` they go
    /// to the main log.
    pub slow_file: Option<PathBuf>,
    /// When the files are rotated. Does not apply to standard error.
    pub rotation: Rotation,
    /// How keys and values are redacted.
    pub redact: RedactMode,
}

/// The line format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// The unified format: `[time] [LEVEL] [file:line] [message] [key=value]`.
    #[default]
    Text,
    /// A JSON object.
    Json,
}

/// Log levels, in increasing severity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Every step.
    Trace,
    /// Details for debugging.
    Debug,
    /// Events of interest to an operator.
    #[default]
    Info,
    /// Unexpected, but handled.
    Warn,
    /// Needs an operator's attention.
    Error,
}

impl Level {
    /// Returns the name used in the configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }

    pub(crate) const fn filter(self) -> LevelFilter {
        match self {
            Self::Trace => LevelFilter::TRACE,
            Self::Debug => LevelFilter::DEBUG,
            Self::Info => LevelFilter::INFO,
            Self::Warn => LevelFilter::WARN,
            Self::Error => LevelFilter::ERROR,
        }
    }
}

/// A string is not a valid log level.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid log level {0:?}: expected trace, debug, info, warn or error")]
pub struct InvalidLevel(pub String);

impl FromStr for Level {
    type Err = InvalidLevel;

    /// Also accepts TiKV's other names: `warning`, and `critical` and `fatal`, which map to
    /// `error`.
    fn from_str(text: &str) -> Result<Self, InvalidLevel> {
        match text.to_ascii_lowercase().as_str() {
            "trace" => Ok(Self::Trace),
            "debug" => Ok(Self::Debug),
            "info" => Ok(Self::Info),
            "warn" | "warning" => Ok(Self::Warn),
            "error" | "critical" | "fatal" => Ok(Self::Error),
            _ => Err(InvalidLevel(text.to_owned())),
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Level {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Level {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_that_tikv_has_for_levels_are_known() {
        for (name, level) in [
            ("trace", Level::Trace),
            ("WARNING", Level::Warn),
            ("error", Level::Error),
            ("critical", Level::Error),
            ("fatal", Level::Error),
        ] {
            assert_eq!(name.parse(), Ok(level));
        }
        assert!("off".parse::<Level>().is_err());
    }
}
