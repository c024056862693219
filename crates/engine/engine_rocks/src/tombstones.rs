//! Decides which SSTs are compacted for their tombstones, whatever the size of their level.
//!
//! Overwrites and GC leave one tombstone for each new version, so half of the entries in the upper
//! levels are tombstones. That alone must not start a compaction: each would make the next level
//! look the same, and a few overwrites would rewrite the whole database.

use engine_traits::Cf;
use rocksdb::Options;

/// Tombstones of write records that a seek may skip in a memtable before it is flushed, or in a row
/// in an SST before it is compacted. Rollbacks on a contended key leave them, and so does GC.
pub(crate) const DEAD_RECORDS_MAX: u32 = 1024;

/// The ratio of tombstones at which an SST of values is compacted. Tombstones free no space until
/// they are compacted with the values that they delete. Below it, RocksDB still counts them as
/// larger than they are when it picks a level.
const DEAD_VALUES_SHARE: f64 = 0.9;

/// Makes each new SST of `cf` ask for a compaction if it has too many tombstones.
pub(crate) fn set_compaction_triggers(options: &mut Options, cf: Cf) {
    match cf {
        Cf::Write => {
            // RocksDB moves the window in steps, so it must be a little larger than the run.
            let trigger = DEAD_RECORDS_MAX as usize;
            let window = trigger + trigger / 8;

            options.add_compact_on_deletion_collector_factory(window, trigger, 0.0);
        }
        Cf::Default => options.add_compact_on_deletion_collector_factory(0, 0, DEAD_VALUES_SHARE),
        Cf::Lock | Cf::Raft => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use data_files::DataFiles;
    use online_config::ReadableSize;
    use rocksdb::WaitForCompactOptions;
    use runtime::Rng;
    use tempfile::TempDir;
    use test_case::test_case;

    use super::*;
    use crate::blobs;
    use crate::config::Config;
    use crate::database::{Database, Role};
    use crate::ffi::Flush;
    use crate::options::LAST_LEVEL;

    const ROWS: u32 = 100_000;
    const VALUE_WORDS: usize = 10;

    /// About 8 MB in the last level of one column family, below an empty base level.
    struct Table {
        database: Database,
        cf: Cf,
        rng: Rng,
        _directory: TempDir,
    }

    fn key(row: u32, version: u64) -> Vec<u8> {
        [&row.to_be_bytes()[..], &version.to_be_bytes()].concat()
    }

    impl Table {
        fn filled(cf: Cf) -> Table {
            let mut config = Config::default();
            config.defaultcf.max_bytes_for_level_base = ReadableSize::mb(2);
            config.writecf.max_bytes_for_level_base = ReadableSize::mb(2);

            let directory = TempDir::new().unwrap();
            let files = DataFiles::plain();
            let table = Table {
                database: Database::open(directory.path(), &config, Role::Standalone, files)
                    .unwrap(),
                cf,
                rng: Rng::from_seed(1),
                _directory: directory,
            };

            (0..ROWS).for_each(|row| table.put(row, 1));
            blobs::compact_range(&table.database, cf, (None, None), None).unwrap();
            table
        }

        fn put(&self, row: u32, version: u64) {
            let words = (0..VALUE_WORDS).map(|_| self.rng.u64());
            let value = Vec::from_iter(words.flat_map(u64::to_le_bytes));

            let cf = self.database.cf(self.cf);
            let written = self.database.db().put_cf(cf, key(row, version), value);
            written.unwrap();
        }

        fn delete(&self, row: u32, version: u64) {
            let cf = self.database.cf(self.cf);

            self.database.db().delete_cf(cf, key(row, version)).unwrap();
        }

        /// Flushes, waits for the compactions that follow, and lists the last level.
        fn settled_last_level(&self) -> BTreeSet<String> {
            self.database.flush(&[self.cf], Flush::Wait).unwrap();

            let until_idle = WaitForCompactOptions::default();
            self.database.db().wait_for_compact(&until_idle).unwrap();

            let files = self.database.live_files(self.cf).unwrap().into_iter();
            let last_level = files.filter(|file| file.level == LAST_LEVEL);
            last_level.map(|file| file.name).collect()
        }
    }

    #[test_case(Cf::Default)]
    #[test_case(Cf::Write)]
    fn few_overwrites_do_not_rewrite_the_last_level(cf: Cf) {
        let table = Table::filled(cf);
        let files_before = table.settled_last_level();

        for row in (0..ROWS).step_by(50) {
            table.put(row, 2);
            table.delete(row, 1);
        }

        assert!(!files_before.is_empty());
        assert_eq!(table.settled_last_level(), files_before);
    }

    #[test_case(Cf::Default)]
    #[test_case(Cf::Write)]
    fn run_of_tombstones_is_compacted_away(cf: Cf) {
        let table = Table::filled(cf);

        (0..2 * DEAD_RECORDS_MAX).for_each(|row| table.delete(row, 1));
        table.settled_last_level();

        let files = table.database.live_files(cf).unwrap();
        assert!(files.iter().all(|file| file.num_deletions == 0));
    }
}
