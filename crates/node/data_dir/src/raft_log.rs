//! Reads the Raft log of a data directory before the regions start.

use std::path::Path;

use data_files::DataFiles;
use engine_traits::KvEngine;
use raft_log_engine::DiskLog;

use crate::{Error, Result, format_mark};

/// Converts an error of the Raft log.
pub fn raft_log_error(error: raft_log_engine::Error) -> Error {
    Error::RaftLog(error.to_string())
}

/// Converts an error of loading the stored regions.
pub fn raftstore_error(error: raftstore::Error) -> Error {
    match error {
        raftstore::Error::Engine(error) => error.into(),
        raftstore::Error::Log(error) => raft_log_error(error),
        raftstore::Error::Corrupt { .. } => Error::RaftLog(error.to_string()),
    }
}

/// Visits the puts that only the Raft log of a data directory has. The log must not be open.
pub(crate) fn visit_unapplied_puts(
    engine: &impl KvEngine,
    data_dir: &Path,
    data_files: &DataFiles,
    visit: &mut raftstore::PutVisitor<'_>,
) -> Result<()> {
    let config = raft_log_engine::Config {
        dir: data_dir.join(format_mark::RAFT),
        ..raft_log_engine::Config::default()
    };
    if !config.dir.exists() {
        return Ok(());
    }

    let log = DiskLog::open(&config, data_files).map_err(raft_log_error)?;
    raftstore::visit_unapplied_puts(engine, &log, visit).map_err(raftstore_error)
}
