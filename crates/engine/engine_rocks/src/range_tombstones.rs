//! Bounds the range tombstones of a memtable.
//!
//! At the first read after a range deletion, RocksDB cuts all range tombstones of the memtable into
//! disjoint fragments, and lists for each fragment all tombstones that cover it. The trims of a
//! log, `[log/, log/N)` with a growing N, thus take quadratic time and memory, whichever key is
//! read. A flush ends that: an SST keeps only the tombstones that a snapshot can tell apart.
//!
//! 1. The deletions of one batch never overlap (`batch::overlaps`).
//! 2. After [`FLUSH_TRIGGER`] deletions, the writer starts a flush of their column family, unless
//!    RocksDB is behind with its flushes or with level 0. These flushes therefore stall no writer.
//! 3. At [`RANGE_TOMBSTONES_MAX`], RocksDB itself starts a new memtable. It also does so while it
//!    replays the WAL, so a WAL without this bound opens in bounded memory too.
//!
//! A deletion is never left out because its range looks empty. That would need a read before each
//! write, which a concurrent writer or a deletion of files could outdate.

use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::Cf;
use rocksdb::properties::{NUM_IMMUTABLE_MEM_TABLE, num_files_at_level};

use crate::database::Database;

/// The range tombstones at which RocksDB ends a memtable. If all overlap, their fragments list half
/// a million sequence numbers, which take 4 MiB.
pub(crate) const RANGE_TOMBSTONES_MAX: u32 = 1024;

/// The range deletions after which a flush is due. Their fragments cost a read at most a sixteenth
/// of what those of [`RANGE_TOMBSTONES_MAX`] do.
const FLUSH_TRIGGER: u64 = 256;

/// Counts the range deletions of each column family since the last flush that they have caused.
///
/// Other flushes do not reset a count. That costs at most one early flush for [`FLUSH_TRIGGER`]
/// deletions.
#[derive(Default)]
pub(crate) struct RangeTombstones {
    counts: [AtomicU64; Cf::ALL.len()],
}

impl RangeTombstones {
    /// Counts the deletions of a written batch, and starts a flush if one is due.
    pub(crate) fn add(&self, database: &Database, cf: Cf, deletions: u64) {
        let count = &self.counts[cf.index()];

        let total = count.fetch_add(deletions, Ordering::Relaxed) + deletions;
        if total < FLUSH_TRIGGER || has_backlog(database, cf) {
            return;
        }
        count.store(0, Ordering::Relaxed);

        // The batch is written, so a failure here is not its own. The next write reports the cause.
        let _ = database.start_flush(cf);
    }
}

/// Returns whether a flush of `cf` is running, or its level 0 waits for a compaction.
fn has_backlog(database: &Database, cf: Cf) -> bool {
    let is_flushing = database.property(cf, NUM_IMMUTABLE_MEM_TABLE) > 0;

    let level0_files = database.property(cf, &num_files_at_level(0));
    let compaction_trigger = database.cf_config(cf).level0_file_num_compaction_trigger;

    is_flushing || level0_files > u64::from(compaction_trigger.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use data_files::DataFiles;
    use engine_traits::{KvEngine as _, Peekable as _, WriteBatch as _, WriteOptions};
    use rocksdb::WaitForCompactOptions;
    use rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;
    use rocksdb::statistics::Ticker;
    use tempfile::TempDir;
    use test_case::test_case;

    use super::*;
    use crate::{Config, RocksEngine, Role};

    const TRIMS: u32 = 5_000;
    const REPLICATED: Role = Role::Replicated {
        min_blob_bytes: None,
    };

    fn open(path: &Path, config: &Config, role: Role) -> RocksEngine {
        RocksEngine::open_as(path, config, role, DataFiles::plain()).unwrap()
    }

    fn put(engine: &RocksEngine, index: u32) {
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, &index.to_be_bytes(), b"entry");

        engine.write(batch, &WriteOptions::default()).unwrap();
    }

    fn has(engine: &RocksEngine, index: u32) -> bool {
        let value = engine.get(Cf::Default, &index.to_be_bytes()).unwrap();

        value.is_some()
    }

    fn trim(engine: &RocksEngine, end: u32) {
        let mut batch = engine.write_batch();
        batch.delete_range(Cf::Default, b"", &end.to_be_bytes());

        engine.write(batch, &WriteOptions::default()).unwrap();
    }

    fn memtable_entries(engine: &RocksEngine) -> u64 {
        let database = &engine.database;

        database.property(Cf::Default, NUM_ENTRIES_ACTIVE_MEM_TABLE)
    }

    #[test_case(Role::Standalone; "standalone")]
    #[test_case(REPLICATED; "replicated")]
    fn memtable_never_has_more_tombstones_than_the_limit(role: Role) {
        let directory = TempDir::new().unwrap();
        let engine = open(directory.path(), &Config::default(), role);
        put(&engine, TRIMS - 1);
        put(&engine, TRIMS);
        engine.flush(&Cf::ALL).unwrap();

        for end in 1..=TRIMS {
            trim(&engine, end);
            assert!(memtable_entries(&engine) <= u64::from(RANGE_TOMBSTONES_MAX));
        }

        assert!(!has(&engine, TRIMS - 1));
        assert!(has(&engine, TRIMS));
    }

    #[test]
    fn idle_engine_flushes_early_and_stalls_no_writer() {
        let directory = TempDir::new().unwrap();
        let engine = open(directory.path(), &Config::default(), REPLICATED);
        let database = &engine.database;

        for end in 1..=TRIMS {
            trim(&engine, end);
            assert!(memtable_entries(&engine) < FLUSH_TRIGGER);

            if memtable_entries(&engine) == 0 {
                let until_idle = WaitForCompactOptions::default();
                database.db().wait_for_compact(&until_idle).unwrap();
            }
        }

        assert_eq!(database.ticker(Ticker::StallMicros), 0);
    }

    #[test]
    fn wal_without_the_bound_is_replayed_into_several_memtables() {
        // RocksDB compacts level 0 only at this many files, so the test can count them.
        let mut config = Config::default();
        config.defaultcf.level0_file_num_compaction_trigger = 20;

        let directory = TempDir::new().unwrap();
        let engine = open(directory.path(), &config, Role::Standalone);
        put(&engine, TRIMS - 1);
        put(&engine, TRIMS);

        // The option holds from the next memtable on, and these writes are not counted.
        let db = engine.database.db();
        let unbounded = [("memtable_max_range_deletions", "0")];
        db.set_options(&unbounded).unwrap();
        engine.flush(&Cf::ALL).unwrap();
        for end in 1..=TRIMS {
            let mut batch = rocksdb::WriteBatch::default();
            batch.delete_range(&[][..], &end.to_be_bytes()[..]);
            db.write(batch).unwrap();
        }
        assert_eq!(memtable_entries(&engine), u64::from(TRIMS));
        drop(engine);

        let engine = open(directory.path(), &config, Role::Standalone);

        let files = engine.database.live_files(Cf::Default).unwrap();
        let memtables = TRIMS.div_ceil(RANGE_TOMBSTONES_MAX) as usize;
        assert!(files.len() >= memtables, "{} SSTs", files.len());
        assert!(!has(&engine, TRIMS - 1));
        assert!(has(&engine, TRIMS));
    }
}
