//! Keeps a database from filling its disk.
//!
//! On a full disk RocksDB can neither write a deletion nor recover at an open, so the program could
//! never free space. A commit that adds data is therefore rejected if it would use the reserve.
//! Deletions, GC, compactions and the recovery may use it.
//!
//! A write takes its size in the WAL, and again in an SST when its memtable is flushed. Only that
//! flush frees the WAL, so on a tight disk it comes early.

use std::path::{Path, PathBuf};

use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, KvEngine as _};
use kvproto_core::kvrpcpb::{Mutation, Op};
use parking_lot::Mutex;

use crate::failure::Failure;
use crate::pinned_path::with_real_paths;
use crate::{Error, Result};

const MIB: u64 = 1 << 20;

/// The space of one compaction, as in a server.
const RESERVE_BYTES_MAX: u64 = 160 * MIB;
/// The reserve of a small disk is its capacity divided by this.
const RESERVE_SHARE: u64 = 3;
/// The memtables are flushed when they exceed the headroom divided by this.
const FLUSH_SHARE: u64 = 8;
/// A write has one copy in the WAL, and one in an SST.
const COPIES: u64 = 2;
/// An estimate of the timestamps and headers of one mutation.
const MUTATION_OVERHEAD_BYTES: u64 = 64;

/// A compaction from level 0 may rewrite the whole base level: the reserve divided by this.
const BASE_LEVEL_SHARE: u64 = 4;
/// Any other rewrites up to 25 SSTs of the target size, which is the reserve divided by this.
const SST_SHARE: u64 = 64;
/// The least sizes that the engine accepts.
const BASE_LEVEL_BYTES_MIN: u64 = MIB;
const SST_BYTES_MIN: u64 = 64 << 10;

/// Returns `config` with compactions that fit into the reserve of a small disk.
///
/// Once a compaction has filled the disk, RocksDB starts none whose input exceeds the free space,
/// even if it would write nothing. Deletions would then free no space.
pub(crate) fn fit_compactions(config: &Config, directory: &Path) -> Result<Config> {
    let reserve_bytes = Space::of(directory)?.reserve_bytes;
    let mut fitted = config.clone();

    // A file system without a size has no reserve.
    if (1..RESERVE_BYTES_MAX).contains(&reserve_bytes) {
        for cf in [&mut fitted.defaultcf, &mut fitted.writecf] {
            cf.max_bytes_for_level_base.0 =
                BASE_LEVEL_BYTES_MIN.max(reserve_bytes / BASE_LEVEL_SHARE);
            cf.target_file_size_base.0 = SST_BYTES_MIN.max(reserve_bytes / SST_SHARE);
        }
    }
    Ok(fitted)
}

pub(crate) struct Reserve {
    engine: RocksEngine,
    directory: PathBuf,
    /// RocksDB flushes by itself at this size of the WAL.
    wal_bytes_max: u64,
    writes: Mutex<Writes>,
}

/// The admitted commits that will take more space than they have taken.
#[derive(Default)]
struct Writes {
    /// Not yet in the WAL.
    pending_bytes: u64,
    /// In the WAL, and perhaps not yet in an SST.
    unflushed_bytes: u64,
}

/// A commit in flight. Drop it once the commit is written or has failed.
pub(crate) struct Admission<'a> {
    reserve: &'a Reserve,
    bytes: u64,
}

struct Space {
    available_bytes: u64,
    reserve_bytes: u64,
}

impl Reserve {
    pub(crate) fn new(engine: RocksEngine, directory: PathBuf, wal_bytes_max: u64) -> Reserve {
        Reserve {
            engine,
            directory,
            wal_bytes_max,
            writes: Mutex::default(),
        }
    }

    /// Admits a commit, unless it adds data and the disk has no room. It may block for a flush.
    pub(crate) fn admit(&self, mutations: &[Mutation], failure: &Failure) -> Result<Admission<'_>> {
        let bytes = mutations.iter().map(size_of_mutation).sum();
        let adds_data = mutations
            .iter()
            .any(|mutation| mutation.get_op() == Op::Put);

        let mut writes = self.writes.lock();
        if adds_data {
            self.make_room(&mut writes, bytes, failure)?;
        }

        writes.pending_bytes += bytes;
        Ok(Admission {
            reserve: self,
            bytes,
        })
    }

    fn make_room(&self, writes: &mut Writes, commit_bytes: u64, failure: &Failure) -> Result<()> {
        let needed_bytes = COPIES * (writes.pending_bytes + commit_bytes);
        let headroom = Space::of(&self.directory)?.headroom();

        let fits = needed_bytes + writes.unflushed_bytes <= headroom;
        if fits && writes.unflushed_bytes <= headroom / FLUSH_SHARE {
            return Ok(());
        }

        // The flush also lets a compaction free the versions that GC has deleted.
        failure.observe(self.engine.flush(&Cf::ALL))?;
        writes.unflushed_bytes = 0;

        let space = Space::of(&self.directory)?;
        if needed_bytes <= space.headroom() {
            return Ok(());
        }

        Err(Error::Unavailable(format!(
            "the disk is almost full: {} MiB are free, and the commit needs {} MiB, the reserve \
             included; delete keys or free space",
            space.available_bytes / MIB,
            (space.reserve_bytes + needed_bytes).div_ceil(MIB),
        )))
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        let mut writes = self.reserve.writes.lock();
        writes.pending_bytes -= self.bytes;

        let unflushed_bytes = writes.unflushed_bytes + self.bytes;
        writes.unflushed_bytes = unflushed_bytes.min(self.reserve.wal_bytes_max);
    }
}

impl Space {
    fn of(directory: &Path) -> Result<Space> {
        let disk = rustix::fs::statvfs(directory).map_err(|error| {
            let reason = format!("cannot read the free space of {directory:?}: {error}");
            Error::Unavailable(with_real_paths(&reason))
        })?;

        // A file system without a size, such as ramfs, reports no blocks at all.
        let available_blocks = match disk.f_blocks {
            0 => u64::MAX,
            _ => disk.f_bavail,
        };
        let capacity_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);

        Ok(Space {
            available_bytes: available_blocks.saturating_mul(disk.f_frsize),
            reserve_bytes: RESERVE_BYTES_MAX.min(capacity_bytes / RESERVE_SHARE),
        })
    }

    /// Returns the free bytes above the reserve.
    fn headroom(&self) -> u64 {
        self.available_bytes.saturating_sub(self.reserve_bytes)
    }
}

fn size_of_mutation(mutation: &Mutation) -> u64 {
    // A long value and its commit record each have a copy of the key.
    let bytes = 2 * mutation.get_key().len() + mutation.get_value().len();
    bytes as u64 + MUTATION_OVERHEAD_BYTES
}
