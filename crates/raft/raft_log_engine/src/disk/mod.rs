//! The on-disk Raft log: raft-engine behind [`RaftLog`].
//!
//! This module adds guarantees that raft-engine does not give:
//!
//! 1. **Corruption is distinguished from torn writes**: [`directory`], [`synced`], [`tail`].
//! 2. **A disk failure does not panic**: [`files`]. After a failed write or sync, all further ones
//!    are rejected.
//! 3. **Removed data does not reappear**: [`encode`], [`purge`].
//! 4. **Reads are safe during a purge.** A reader may look up an entry's location just before the
//!    purge moves the entry and deletes the file, and would then see corruption. A failed read is
//!    therefore retried, finally with purges excluded. Files are never recycled, or a reader might
//!    get the data written over its entry.
//! 5. **Several logs in one process** do not see each other's entries: [`last_block`].
//! 6. **The size is bounded in bytes**, whatever the size of the entries: [`size_limit`].

mod config;
mod directory;
mod encode;
mod files;
mod last_block;
mod log_file;
mod open;
mod owner;
mod purge;
mod size_limit;
mod synced;
mod tail;
mod verify;
mod zeros;

use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;
use parking_lot::{Mutex, RwLock};
use raft_engine::Engine;

pub use self::config::Config;
pub use self::directory::remove_log;
use self::encode::{Indexed, STATE, STORE, encode};
use self::files::{DiskState, Files};
pub use self::owner::LogOwner;
use self::purge::Purge;
use self::size_limit::SizeLimit;
pub use self::verify::verify_log;
use crate::batch::payload;
use crate::span::first_missing;
use crate::{Durability, Error, LogBatch, RaftLog, Result};

/// Maximum number of entries whose locations are looked up at once, whatever range is requested.
const ENTRIES_AT_ONCE: u64 = 1024;

/// A Raft log stored in a directory, on top of raft-engine. Clones share their state.
#[derive(Clone)]
pub struct DiskLog {
    shared: Arc<Shared>,
}

struct Shared {
    engine: Engine<Files>,
    disk: Arc<DiskState>,
    directory: PathBuf,
    /// Distinguishes the logs of this process, even those of the same directory. Never 0.
    number: u64,
    purge: Mutex<Purge>,
    /// Each write holds a read lock until raft-engine has indexed it, so the write lock waits for
    /// the writes in flight.
    writes_in_flight: RwLock<()>,
    purge_threshold: u64,
    size_limit: Mutex<SizeLimit>,
}

impl DiskLog {
    fn commit(&self, batch: &mut raft_engine::LogBatch, durability: Durability) -> Result<()> {
        self.check()?;
        let sync = durability == Durability::Synced;

        let in_flight = self.shared.writes_in_flight.read();
        let written = self.write_or_stop(|| self.shared.engine.write(batch, sync));
        drop(in_flight);

        // Check this first: raft-engine's result does not reflect a failed sync.
        self.check()?;
        written?.map_err(write_error).map(drop)
    }

    /// Catches a panic and stops all further writes, because it is unknown what has been written.
    fn write_or_stop<T>(&self, write: impl FnOnce() -> T) -> Result<T> {
        caught(write).inspect_err(|error| self.shared.disk.fail(error.to_string()))
    }

    fn check(&self) -> Result<()> {
        match self.shared.disk.failure() {
            Some(reason) => Err(Error::Io(reason.to_owned())),
            None => Ok(()),
        }
    }

    /// Reads entries of a region from `index` on. The inner result reports missing entries.
    fn read<T>(
        &self,
        (region_id, index): (u64, u64),
        read: impl Fn(&Engine<Files>) -> raft_engine::Result<T>,
    ) -> Result<Option<T>> {
        if !self.claims_block() {
            self.own_block(&mut self.no_purge())?;
        }
        let attempt = || match caught(|| read(&self.shared.engine))? {
            Ok(found) => Ok(Some(found)),
            Err(raft_engine::Error::EntryCompacted | raft_engine::Error::EntryNotFound) => Ok(None),
            Err(error) => Err(read_error(error)),
        };
        let found = attempt().or_else(|_| attempt()).or_else(|_| {
            let _no_purge = self.no_purge();
            attempt()
        });
        found.map_err(|error| match error {
            Error::Corruption(problem) => {
                let place = format!("region {region_id}, from entry {index} on");
                Error::Corruption(format!("{place}: {problem}"))
            }
            error => error,
        })
    }

    /// Returns whether a region has any data. A removed region may leave an empty record.
    fn is_used(&self, region_id: u64) -> bool {
        let engine = &self.shared.engine;
        engine.first_index(region_id).is_some() || engine.get(region_id, STATE).is_some()
    }
}

/// Turns a panic of raft-engine into an error.
fn caught<T>(call: impl FnOnce() -> T) -> Result<T> {
    runtime::catch_expected_panic(call).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("no reason given");
        Error::Corruption(format!("raft-engine panicked: {text}"))
    })
}

fn write_error(error: raft_engine::Error) -> Error {
    match error {
        raft_engine::Error::Io(error) if files::is_full(&error) => Error::Full(error.to_string()),
        // raft-engine has left a file that a full disk made unwritable, and has written nothing.
        raft_engine::Error::TryAgain(reason) => Error::Full(reason),
        error => Error::Io(error.to_string()),
    }
}

fn read_error(error: raft_engine::Error) -> Error {
    match error {
        raft_engine::Error::Io(error) => Error::Io(error.to_string()),
        error => Error::Corruption(error.to_string()),
    }
}

impl RaftLog for DiskLog {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        let state = self.shared.engine.get_message(region_id, STATE);
        state.map_err(read_error)
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        let engine = &self.shared.engine;
        Some(engine.first_index(region_id)?..=engine.last_index(region_id)?)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        let found = self.read((region_id, index), |engine| {
            engine.get_entry::<Indexed>(region_id, index)
        })?;
        Ok(found.flatten())
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        let missing = || first_missing(&self.indexes(region_id), &indexes);
        let no_entry = |index| Error::NoEntry { region_id, index };
        if let Some(index) = missing() {
            return Err(no_entry(index));
        }
        let mut found: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut next = indexes.start;
        while next < indexes.end && bytes <= max_bytes {
            let end = indexes.end.min(next + ENTRIES_AT_ONCE);
            // raft-engine sums the stored sizes, which exceed the payload, in 32 bits.
            let left = usize::try_from((max_bytes - bytes).min(1 << 30)).unwrap_or(0);
            let some = self.read((region_id, next), |engine| {
                let mut some = Vec::new();
                engine.fetch_entries_to::<Indexed>(region_id, next, end, Some(left), &mut some)?;
                Ok(some)
            })?;
            let some = some.filter(|some| !some.is_empty());
            // The entries were removed after the indexes were checked.
            let some = some.ok_or_else(|| no_entry(missing().unwrap_or(next)))?;
            for entry in some {
                bytes += payload(&entry) as u64;
                if bytes > max_bytes && !found.is_empty() {
                    return Ok(found);
                }
                next = entry.index + 1;
                found.push(entry);
            }
        }
        Ok(found)
    }

    fn regions(&self) -> Vec<u64> {
        let mut regions = self.shared.engine.raft_groups();
        regions.retain(|id| *id != STORE && self.is_used(*id));
        regions.sort_unstable();
        regions
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        batch.check_bytes()?;
        let encoded = encode(batch, |region_id| self.indexes(region_id));
        let mut encoded = encoded.map_err(write_error)?;
        if encoded.batch.is_empty() && durability == Durability::Synced {
            return self.sync();
        }
        if !encoded.truncates {
            return self.commit(&mut encoded.batch, durability);
        }
        let mut purge = self.no_purge();
        self.commit(&mut encoded.batch, durability)?;
        purge.remember_removed(encoded.removed);
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        // raft-engine skips an empty batch, including its sync.
        let mut batch = raft_engine::LogBatch::default();
        batch.delete(STORE, b"sync".to_vec());
        self.commit(&mut batch, Durability::Synced)
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        self.purge()
    }

    fn reclaim_all(&self) -> Result<()> {
        self.rewrite()
    }

    fn disk_usage(&self) -> u64 {
        let Ok(files) = std::fs::read_dir(&self.shared.directory) else {
            return self.shared.engine.get_used_size() as u64;
        };
        let files = files.filter_map(|file| file.ok()?.metadata().ok());
        files.map(|file| file.len()).sum()
    }
}
