//! Lets the busy engine of a store write past its WAL, because the Raft log has the same data.
//!
//! The engine's guarantee stays the same: after a crash it has a prefix of its writes, which
//! includes all synced ones.
//!
//! 1. The engine starts in [`Mode::Logged`]. When much has been written without a sync, it switches
//!    to [`Mode::Bypassed`], in which a write is durable only once it has been flushed.
//! 2. RocksDB flushes all column families together, and one flush after another. Otherwise a
//!    flushed apply state could cover writes to another column family that a crash has lost.
//! 3. A logged write must never follow a bypassed one that is still in a memtable: recovery would
//!    replay it behind a hole. So a sync first flushes the memtables and returns to `Logged`.
//! 4. Each write holds the mode until RocksDB has ordered it, so that none straddles a switch.
//!
//! By step 1, an engine that is synced often keeps its WAL. So does one on an almost full disk:
//! there a sync must succeed without a flush, so that the Raft log can free its space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use engine_traits::{Cf, Result, WalBypassState};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::config::Config;
use crate::database::Database;
use crate::ffi::Flush;
use crate::{disk_full, estimate};

/// The bypass begins when a memtable's size divided by this has been written without a sync.
const UNSYNCED_BYTES_DIVISOR: u64 = 8;
/// The bypass begins only if the disk has free space for so many memtables.
const FREE_MEMTABLES_MIN: u64 = 8;
/// Writers may have to wait for the flush of a memtable's size divided by this.
const SHORT_FLUSH_DIVISOR: u64 = 16;
/// Writers that are as fast as the flushes would keep the memtables from ever getting that small.
const FLUSHES_BESIDE_WRITERS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Logged,
    Bypassed,
}

/// Keeps the mode from changing.
pub(crate) type HeldMode<'a> = RwLockReadGuard<'a, Mode>;

pub(crate) struct WalBypass {
    mode: RwLock<Mode>,
    /// A copy of `mode` for callers that must not wait for a switch. It is true whenever a bypassed
    /// write is unflushed.
    is_on: AtomicBool,
    /// The smallest memtable size of the data column families.
    memtable_bytes: u64,
    /// The bytes written to the WAL since the last sync, or since the bypass was last declined.
    unsynced_bytes: AtomicU64,
    /// The bytes written past the WAL since the engine was opened.
    bypassed_bytes: AtomicU64,
    /// The highest sequence number in a completed flush. An event listener raises it.
    pub(crate) last_flushed_sequence: Arc<AtomicU64>,
}

impl WalBypass {
    pub(crate) fn new(config: &Config) -> Self {
        let sizes = Cf::DATA.map(|cf| config.cf(cf).memtable_bytes());

        WalBypass {
            mode: RwLock::new(Mode::Logged),
            is_on: AtomicBool::new(false),
            memtable_bytes: sizes.into_iter().min().unwrap_or_default(),
            unsynced_bytes: AtomicU64::new(0),
            bypassed_bytes: AtomicU64::new(0),
            last_flushed_sequence: Arc::default(),
        }
    }

    /// Returns the mode for an unsynced write of `bytes`.
    pub(crate) fn hold_for_write(&self, database: &Database, bytes: u64) -> HeldMode<'_> {
        let begins = !self.is_on() && self.should_begin(database, bytes);
        let mode = match begins {
            true => self.switch_to_bypassed(),
            false => self.mode.read(),
        };

        if *mode == Mode::Bypassed {
            self.bypassed_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        mode
    }

    fn should_begin(&self, database: &Database, bytes: u64) -> bool {
        let earlier_bytes = self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
        if earlier_bytes < self.memtable_bytes / UNSYNCED_BYTES_DIVISOR {
            return false;
        }

        // If the answer is no, the disk is measured again after as many bytes.
        self.unsynced_bytes.store(0, Ordering::Relaxed);

        let needed_bytes = self.memtable_bytes * FREE_MEMTABLES_MIN;
        !database.has_last_write_failed() && disk_full::has_space(database.path(), needed_bytes)
    }

    fn switch_to_bypassed(&self) -> HeldMode<'_> {
        let mut mode = self.mode.write();

        *mode = Mode::Bypassed;
        self.is_on.store(true, Ordering::SeqCst);
        RwLockWriteGuard::downgrade(mode)
    }

    /// Ends the bypass, which waits for a flush, and returns the mode [`Mode::Logged`]. After an
    /// error the mode is unchanged.
    pub(crate) fn end_and_hold(&self, database: &Database) -> Result<HeldMode<'_>> {
        // The caller is about to sync.
        self.unsynced_bytes.store(0, Ordering::Relaxed);

        let mode = self.mode.read();
        if *mode == Mode::Logged {
            return Ok(mode);
        }
        drop(mode);

        // Most of the data is flushed while the other writers go on.
        for _ in 0..FLUSHES_BESIDE_WRITERS_MAX {
            if !self.is_on() || self.is_flush_short(database) {
                break;
            }
            database.flush(&Cf::ALL, Flush::Wait)?;
        }

        let mut mode = self.mode.write();
        if *mode == Mode::Bypassed {
            database.flush(&Cf::ALL, Flush::Wait)?;

            *mode = Mode::Logged;
            self.is_on.store(false, Ordering::SeqCst);
        }
        Ok(RwLockWriteGuard::downgrade(mode))
    }

    /// Starts a flush of `cf`, if possible without the other column families.
    pub(crate) fn start_flush(&self, database: &Database, cf: Cf) -> Result<()> {
        if self.is_on() && !self.is_flush_short(database) {
            return database.flush(&Cf::ALL, Flush::Start);
        }

        // If these flushes are frequent, the engine stays in this mode, and the other column
        // families are spared many small SSTs.
        let _logged = self.end_and_hold(database)?;
        database.flush(&[cf], Flush::Start)
    }

    /// Returns `None` in the mode [`Mode::Logged`]. It never waits.
    pub(crate) fn state(&self, database: &Database) -> Option<WalBypassState> {
        self.is_on().then(|| WalBypassState {
            last_sequence: database.db().latest_sequence_number(),
            last_flushed_sequence: self.last_flushed_sequence.load(Ordering::SeqCst),
            bypassed_bytes: self.bypassed_bytes.load(Ordering::Relaxed),
        })
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    fn is_flush_short(&self, database: &Database) -> bool {
        estimate::unflushed_bytes(database) <= self.memtable_bytes / SHORT_FLUSH_DIVISOR
    }
}
