//! Monitors free disk space and stops writes before the disk is full.
//!
//! Part of the disk is reserved for what flushes, compactions and PD still write, and for the work
//! that frees space. When less than the reserve is free, new data is rejected; deletions are
//! accepted until only a small fraction of the reserve is left. Writes resume once slightly more
//! than the reserve is free. There is no placeholder file, so an idle node uses no space for the
//! reserve. Free inodes are monitored in the same way on file systems that limit them.
//!
//! 1. A memtable needs disk space when it is flushed, while its WAL still exists. So memtables
//!    count as used space, and are flushed when they reach an eighth of the free space above the
//!    reserve: four such SSTs are compacted at a time, which temporarily doubles their size.
//! 2. Deletions in a memtable free no space. So memtables are also flushed when the reserve is
//!    reached.
//! 3. The disk is checked every second, and sooner if half of the free space above the reserve may
//!    have been written, by clients or by the leaders on other stores.
//! 4. The entries that followers have yet to apply count as used space too.
//!
//! [`Watermarks`] holds the decision logic without I/O; the loop around it reads the disk.

use std::path::PathBuf;
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::{Either, select};
use kv::DiskStatus;
use node_config::sys;
use node_config::sys::DiskSpace;
use raftkv::RaftEngine;
use runtime::{Runtime, Shutdown};

use crate::context::StoreContext;

/// Maximum time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The reserve is at most the capacity divided by this, regardless of the configuration.
const SMALLEST_SHARE: u64 = 10;
/// Lower bound of that cap, if the disk is large enough: a compaction needs as much space as its
/// inputs before it frees any. After a compaction has run out of space, RocksDB starts no other
/// until there is also space for a memtable.
const COMPACTION_SPACE: u64 = 160 << 20;
/// The space reserved for compactions is at most the capacity divided by this.
const COMPACTION_SHARE: u64 = 3;
/// Hysteresis: writes resume when the free space exceeds the reserve by the reserve divided by
/// this.
const SLACK: u64 = 8;
/// Deletions are rejected when the free space falls below the reserve divided by this.
const EXHAUSTED_SHARE: u64 = 8;
/// Reserved inodes. A flush and a compaction create a few dozen files.
const FILES_RESERVE: u64 = 1000;
/// Memtables are flushed when they exceed the free space above the reserve divided by this.
const FLUSH_SHARE: u64 = 8;
/// Each written byte takes one byte in the WAL and one in a memtable, which needs disk space too.
const TAKEN_PER_BYTE: u64 = 2;

/// The thresholds at which writes stop and resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Watermarks {
    reserve: u64,
}

impl Watermarks {
    fn of_bytes(reserve: u64, capacity: u64) -> Watermarks {
        let compactions = COMPACTION_SPACE.min(capacity / COMPACTION_SHARE);
        Watermarks {
            reserve: reserve.min(compactions.max(capacity / SMALLEST_SHARE)),
        }
    }

    /// Raises the reserve of a small disk, up to `configured`, as the engine grows. One compaction
    /// can rewrite all data of a small engine, and other writes continue meanwhile.
    fn covering_compaction(
        self,
        configured: u64,
        engine_bytes: impl FnOnce() -> u64,
    ) -> Watermarks {
        let for_other_writes = self.reserve / 2;
        if for_other_writes >= COMPACTION_SPACE {
            return self;
        }

        let needed = engine_bytes().min(COMPACTION_SPACE) + for_other_writes;
        Watermarks {
            reserve: self.reserve.max(needed.min(configured)),
        }
    }

    fn new(reserve: u64, capacity: u64) -> Watermarks {
        Watermarks {
            reserve: reserve.min(capacity / SMALLEST_SHARE),
        }
    }

    /// Returns the status that follows `before`, given `available`. The status degrades immediately
    /// and recovers with hysteresis, so that a disk near a threshold does not flap with every file.
    fn next(self, before: DiskStatus, available: u64) -> DiskStatus {
        let Watermarks { reserve } = self;
        let at = |available: u64| {
            if available < reserve / EXHAUSTED_SHARE {
                DiskStatus::Exhausted
            } else if available < reserve / 2 {
                DiskStatus::Full
            } else if available < reserve {
                DiskStatus::AlmostFull
            } else {
                DiskStatus::Normal
            }
        };
        let (worse, better) = (at(available), at(available.saturating_sub(reserve / SLACK)));
        if worse >= before {
            worse
        } else {
            better.min(before)
        }
    }

    /// Returns the bytes that may be written before the next check: half of the free space above
    /// the reserve, with a minimum so that checks do not run continuously.
    fn write_budget(self, available: u64) -> u64 {
        let headroom = available.saturating_sub(self.reserve) / 2;
        headroom.max(self.reserve / SLACK) / TAKEN_PER_BYTE
    }
}

/// The result of one check, in bytes.
#[derive(Clone, Copy, Debug)]
struct DiskUsage {
    /// The total space that the store may use.
    capacity: u64,
    /// The free part of `capacity`.
    available: u64,
    /// The size of the memtables.
    in_memory: u64,
    /// The free part of `capacity` after the memtables are flushed.
    after_flush: u64,
    /// The free space of the disk after the flush, ignoring the store's configured capacity.
    on_disk: u64,
}

impl DiskUsage {
    /// `set` is the configured capacity (0 for the whole disk), of which `used` bytes are used.
    fn new(space: DiskSpace, (set, used): (u64, u64), in_memory: u64) -> DiskUsage {
        let after_flush = space.available.saturating_sub(in_memory);
        if set == 0 {
            return DiskUsage {
                capacity: space.capacity,
                available: space.available,
                in_memory,
                after_flush,
                on_disk: after_flush,
            };
        }
        let capacity = set.min(space.capacity);
        // The memtables' data is also in the WAL, which `used` includes.
        let left = capacity.saturating_sub(used);
        DiskUsage {
            capacity,
            available: left.min(space.available),
            in_memory,
            after_flush: left.min(after_flush),
            on_disk: after_flush,
        }
    }

    /// Returns the status that follows `before`. Compactions briefly exceed the configured capacity
    /// of a store on a larger disk, so deletions depend only on the free space of the disk.
    fn status(&self, marks: Watermarks, before: DiskStatus) -> DiskStatus {
        let status = marks.next(before, self.after_flush);
        if self.on_disk < marks.reserve {
            status
        } else {
            status.min(DiskStatus::Full)
        }
    }

    /// Returns whether the memtables should be flushed.
    fn wants_flush(&self, marks: Watermarks) -> bool {
        let left = self.available.saturating_sub(marks.reserve);
        self.on_disk > 0 && self.in_memory > left / FLUSH_SHARE
    }
}

/// Checks the disk once, and then in the background, unless the store keeps no reserve.
pub fn start_disk_watch<E: KvEngine>(store: &StoreContext<'_, E>) {
    let watch = DiskWatch {
        regions: store.regions.clone(),
        data_dir: store.node.data_dir.path().to_owned(),
        capacity: store.config.raftstore.capacity.0,
        reserve: store.config.storage.reserve_space.0,
        runtime: store.node.runtime.clone(),
        shutdown: store.node.tasks_stop(),
    };
    watch.start();
}

/// The task that monitors the disk.
struct DiskWatch<E: KvEngine> {
    /// The engine that receives the disk status.
    regions: RaftEngine<E>,
    /// The directory whose file system holds the data.
    data_dir: PathBuf,
    /// Space that the store may use; 0 for the whole disk.
    capacity: u64,
    /// `storage.reserve-space`; 0 for none.
    reserve: u64,
    /// Timers and tasks.
    runtime: Runtime,
    /// Stops the task.
    shutdown: Shutdown,
}

/// The state from the previous check.
#[derive(Default)]
struct LastCheck {
    bytes: DiskStatus,
    files: DiskStatus,
    /// The engine's write count at the last flush.
    flushed: u64,
}

impl<E: KvEngine> DiskWatch<E> {
    /// Checks once, then continues in the background.
    fn start(self) {
        if self.reserve == 0 {
            return;
        }
        let mut last = LastCheck::default();
        self.check(&mut last);
        let spawner = self.runtime.spawner.clone();
        drop(spawner.spawn(self.run(last)));
    }

    async fn run(self, mut last: LastCheck) {
        loop {
            let sleep = self.runtime.timer.sleep(INTERVAL);
            let used_up = self.regions.disk_budget_used();
            let stop = self.shutdown.wait();
            futures::pin_mut!(sleep, used_up, stop);
            if let Either::Left(_) = select(stop, select(sleep, used_up)).await {
                return;
            }
            self.check(&mut last);
        }
    }

    fn check(&self, last: &mut LastCheck) {
        // Data moves from the backlog to the memtables, and from there to files. A check in the
        // same order misses none that moves meanwhile.
        let meta = self.regions.meta();
        let measurement = meta.begin_space_measurement();

        let engine = self.regions.kv_engine();
        let stats = engine.stats();
        let in_memory = stats.cfs.iter().map(|cf| cf.mem_table_bytes).sum();

        let mut space = match sys::disk_space(&self.data_dir) {
            Ok(space) => space,
            Err(error) => {
                // The previous status stays in effect.
                tracing::warn!(%error, "failed to read the free space of the data directory");
                return;
            }
        };

        space.available = space.available.saturating_sub(measurement.backlog_bytes);

        let used = match self.capacity {
            0 => 0,
            _ => engine.disk_usage().unwrap_or(0),
        };
        let usage = DiskUsage::new(space, (self.capacity, used), in_memory);

        let mut marks = Watermarks::of_bytes(self.reserve, usage.capacity);
        // A store with a lower capacity than its disk can compact beyond that capacity.
        if usage.capacity == space.capacity {
            marks = marks.covering_compaction(self.reserve, || engine.disk_usage().unwrap_or(0));
        }
        meta.set_free_space(measurement, usage.on_disk, marks.reserve);

        if usage.wants_flush(marks) && stats.writes != last.flushed {
            last.flushed = stats.writes;
            self.regions.flush_soon();
        }
        last.bytes = usage.status(marks, last.bytes);
        last.files = Watermarks::new(FILES_RESERVE, space.files).next(last.files, space.free_files);
        let status = last.bytes.max(last.files);
        let before = self.regions.disk_status();
        // The budget matters in every state, because leaders on other stores still send entries.
        self.regions
            .set_disk_budget(status, marks.write_budget(usage.after_flush));
        if status != before {
            log_status(status, &usage, marks.reserve, space.free_files);
        }
    }
}

fn log_status(status: DiskStatus, usage: &DiskUsage, reserve: u64, free_files: u64) {
    let (available, in_memory) = (usage.available, usage.in_memory);
    match status {
        DiskStatus::Normal => {
            tracing::info!(available, reserve, "disk space recovered, accepting writes");
        }
        DiskStatus::AlmostFull | DiskStatus::Full => {
            tracing::warn!(
                available,
                in_memory,
                reserve,
                free_files,
                "disk almost full, rejecting new data"
            );
        }
        DiskStatus::Exhausted => {
            tracing::warn!(
                available,
                in_memory,
                reserve,
                free_files,
                "disk full, rejecting new data and deletions"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn status_degrades_at_once_and_recovers_with_hysteresis() {
        let marks = Watermarks::new(80 * MIB, 1000 * MIB);
        let mut status = DiskStatus::Normal;
        for (available, expected) in [
            (100, DiskStatus::Normal),
            (80, DiskStatus::Normal),
            (79, DiskStatus::AlmostFull),
            (85, DiskStatus::AlmostFull),
            (90, DiskStatus::Normal),
            (39, DiskStatus::Full),
            (45, DiskStatus::Full),
            (50, DiskStatus::AlmostFull),
            (9, DiskStatus::Exhausted),
            (15, DiskStatus::Exhausted),
            (20, DiskStatus::Full),
            (0, DiskStatus::Exhausted),
            (1000, DiskStatus::Normal),
        ] {
            status = marks.next(status, available * MIB);
            assert_eq!(status, expected, "at {available} MiB");
        }
    }

    #[test]
    fn a_small_disk_keeps_a_tenth() {
        let kept = |capacity| Watermarks::of_bytes(2048 * MIB, capacity * MIB).reserve / MIB;
        assert_eq!(kept(10_000), 1000);
        assert_eq!(kept(100_000), 2048);
        // A very small disk keeps enough space for compactions.
        assert_eq!((kept(1000), kept(300)), (160, 100));
        // Without a reserve the status is always normal.
        let none = Watermarks::new(0, 100 * MIB);
        assert_eq!(none.next(DiskStatus::Normal, 0), DiskStatus::Normal);
    }

    #[test]
    fn memtables_count_as_used_space() {
        let space = DiskSpace {
            capacity: 1000 * MIB,
            available: 300 * MIB,
            files: 0,
            free_files: 0,
        };
        let marks = Watermarks::new(100 * MIB, 1000 * MIB);
        for (in_memory, wants_flush, status) in [
            (25, false, DiskStatus::Normal),
            (26, true, DiskStatus::Normal),
            (201, true, DiskStatus::AlmostFull),
            (260, true, DiskStatus::Full),
            (400, false, DiskStatus::Exhausted),
        ] {
            let usage = DiskUsage::new(space, (0, 0), in_memory * MIB);
            assert_eq!(usage.wants_flush(marks), wants_flush, "{in_memory} MiB");
            let next = usage.status(marks, DiskStatus::Normal);
            assert_eq!(next, status, "{in_memory} MiB");
        }
        // The used space of a store with a configured capacity includes the WAL.
        let usage = DiskUsage::new(space, (500 * MIB, 380 * MIB), 60 * MIB);
        assert_eq!((usage.available, usage.after_flush), (120 * MIB, 120 * MIB));
        // The store has used up its capacity but the disk has space: deletions continue.
        let usage = DiskUsage::new(space, (500 * MIB, 520 * MIB), 60 * MIB);
        assert_eq!(usage.status(marks, DiskStatus::Normal), DiskStatus::Full);
    }

    #[test]
    fn fast_writer_skips_no_watermark() {
        let marks = Watermarks::new(100 * MIB, 1000 * MIB);
        let (mut available, mut status, mut checks) = (1000 * MIB, DiskStatus::Normal, 0);
        while status == DiskStatus::Normal {
            available -= marks.write_budget(available) * TAKEN_PER_BYTE;
            status = marks.next(status, available);
            checks += 1;
        }
        assert_eq!(status, DiskStatus::AlmostFull);
        assert!(checks < 20, "{checks}");
    }

    #[test]
    fn file_system_without_inode_limit_is_never_full() {
        let none = Watermarks::new(FILES_RESERVE, 0);
        assert_eq!(none.next(DiskStatus::Normal, 0), DiskStatus::Normal);
        let few = Watermarks::new(FILES_RESERVE, 600);
        assert_eq!(few.next(DiskStatus::Normal, 59), DiskStatus::AlmostFull);
    }
}
