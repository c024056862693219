//! Crate root: the module list. It holds no state.
#![doc = include_str!("../README.md")]

mod causes;
mod config;
mod fields;
mod format;
mod layer;
mod redact;
mod rotate;
mod setup;
mod sink;
mod timestamp;
mod user_text;

pub use causes::with_causes;
pub use config::{Config, Format, InvalidLevel, Level};
pub use layer::error_count;
pub use redact::{
    InvalidRedactMode, RedactMode, Redacted, RedactedKey, redact_mode, set_redact_mode,
};
pub use rotate::Rotation;
pub use setup::{
    Error, Guard, Result, UnixMillis, init, log_files, log_panics, scoped, slow_log_files,
};
pub use user_text::{printable, printable_lines, shell_operand, shell_word};

/// The target of events about slow requests: `tracing::info!(target: logger::SLOW_LOG, …)`. They
/// are written at every level of the log, to a file of their own where there is one.
pub const SLOW_LOG: &str = "slow_log";
