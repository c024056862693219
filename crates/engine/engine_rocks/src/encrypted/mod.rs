//! Lets RocksDB open the files of an encrypted directory.
//!
//! `file_system.cc` wraps RocksDB's file system, and `hooks` gives it the headers and keystreams of
//! `data_files`. An engine in any other directory keeps the default file system.

mod hooks;

use std::fs;
use std::path::Path;

use data_files::{DataFiles, Obsolete};
use rocksdb::{Env, LogLevel, Options};

/// The name of RocksDB's info log, and the beginning of the names of its older ones.
const INFO_LOG: &str = "LOG";
const OLD_INFO_LOG: &str = "LOG.old.";

/// How the engine and RocksDB open the files of one database.
pub(crate) struct DatabaseFiles {
    pub(crate) access: DataFiles,
    /// `None` unless the directory is encrypted.
    env: Option<Env>,
}

impl DatabaseFiles {
    pub(crate) fn new(access: DataFiles) -> DatabaseFiles {
        let env = access.encryptor().map(|_| hooks::new_env(access.clone()));

        DatabaseFiles { access, env }
    }

    /// Must be called for all options that open a file, and after `get_options_from_string`, whose
    /// result does not keep the `Env` alive.
    pub(crate) fn apply_to(&self, options: &mut Options) {
        let Some(env) = &self.env else {
            return;
        };
        options.set_env(env);

        // The info log bypasses the file system's wrappers, and its other levels print keys.
        options.set_log_level(LogLevel::Header);
    }

    /// Removes the info logs of an encrypted directory. Those from before it was encrypted have
    /// keys, and the others have only the options.
    pub(crate) fn remove_plain_info_logs(&self, directory: &Path) {
        if self.env.is_none() {
            return;
        }

        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if name == INFO_LOG || name.to_string_lossy().starts_with(OLD_INFO_LOG) {
                // If the directory is not writable, RocksDB reports it next.
                let _ = Obsolete::InfoLog.remove(&entry.path());
            }
        }
    }
}
