//! Finds the damage for which a log would not open, and changes nothing.
//!
//! A server has several databases and logs. It verifies all of them before it opens the first.

use std::io;
use std::path::Path;
use std::sync::Arc;

use data_files::DataFiles;
use raft_engine::Engine;

use super::caught;
use super::directory::{self, io_error};
use super::files::{DiskState, Files};
use super::open::open_error;
use super::synced::Synced;
use crate::Result;

/// Verifies the closed log in `dir`, if there is one. A torn write at its end is no damage. Like
/// an open, this checks few entries: each is checked when it is read.
pub fn verify_log(dir: &Path, data_files: &DataFiles) -> Result<()> {
    if !dir.exists() {
        return Ok(());
    }

    let synced = Synced::read(dir);
    let listing = {
        let _lock = directory::lock(dir)?;
        directory::check(dir, &synced, data_files)?
    };

    // An encrypted log copies these files whole before it appends to them.
    if data_files.encryptor().is_some() {
        for tail in &listing.tails {
            let file = data_files.open(&tail.path);
            let read = file.and_then(|mut file| io::copy(&mut file, &mut io::sink()));
            read.map_err(|error| io_error(&tail.path, &error))?;
        }
    }

    // This call replays the files as an open does. The gaps that it lists are those of snapshots.
    let system = Arc::new(Files::new(
        Arc::new(DiskState::new(synced)),
        data_files.clone(),
    ));
    match caught(|| Engine::consistency_check_with_file_system(dir, system.clone()))? {
        Ok(_) => Ok(()),
        Err(error) => Err(open_error(error, dir, &listing.files, &system)),
    }
}
