//! Errors from loading certificates. They name files and reasons, never file contents.

use std::path::PathBuf;

use online_config::ConfigProblem;

/// An error from loading certificates.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is inconsistent.
    #[error("{}", listed(.0))]
    Config(Vec<ConfigProblem>),
    /// A file cannot be read.
    #[error("{key} {}: {reason}", path.display())]
    Read {
        /// The key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The OS error.
        reason: String,
    },
    /// A file was read, but its content is invalid.
    #[error("{key} {}: {reason}", path.display())]
    Content {
        /// The key that names the file.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// Why the content is invalid.
        reason: String,
    },
}

/// Result of loading certificates.
pub type Result<T> = std::result::Result<T, Error>;

fn listed(problems: &[ConfigProblem]) -> String {
    let lines = problems.iter();
    let lines = lines.map(|problem| {
        let ConfigProblem {
            key,
            value,
            allowed,
        } = problem;
        format!("security.{key} = {value}: {allowed}")
    });
    lines.collect::<Vec<_>>().join("; ")
}
