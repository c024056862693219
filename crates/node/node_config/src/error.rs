//! Why a configuration cannot be loaded or changed.

use std::path::PathBuf;

use crate::Problem;

/// The result of loading or changing a configuration.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of a configuration or its file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid; lists all invalid values.
    #[error("invalid configuration:{}", lines(.0))]
    Invalid(Vec<Problem>),
    /// The configuration file cannot be read.
    #[error("cannot read configuration file {}: {error}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The configuration file cannot be written.
    #[error("cannot write configuration file {}: {error}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
}

fn lines(problems: &[Problem]) -> String {
    problems
        .iter()
        .map(|problem| format!("\n  {problem}"))
        .collect()
}
