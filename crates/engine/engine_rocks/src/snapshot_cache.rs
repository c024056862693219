//! Lets the reads of a thread share a snapshot for as long as nothing is written.
//!
//! RocksDB creates and releases each snapshot under the mutex of the database.
//!
//! 1. A snapshot is only a sequence number. While that is the latest one, it equals a new snapshot.
//!    This holds for ingests too: beside any snapshot, they take a new number.
//! 2. An outdated snapshot would keep compactions from dropping overwritten values, so each write
//!    releases the cached ones. A reader raises its flag before it takes a snapshot, and a writer
//!    reads the flags after its write. So a snapshot that misses the write is found.
//! 3. Each thread has its own, so that readers do not share a reference count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crossbeam::utils::CachePadded;
use parking_lot::Mutex;
use thread_local::ThreadLocal;

use crate::database::Database;
use crate::reads::OwnedSnapshot;

/// It is no part of the [`Database`], which its snapshots keep open.
#[derive(Default)]
pub(crate) struct SnapshotCache(ThreadLocal<CachePadded<Slot>>);

#[derive(Default)]
struct Slot {
    /// Spares a writer the locks of the threads that have not read. It changes under the lock.
    is_used: AtomicBool,
    snapshot: Mutex<Option<Arc<OwnedSnapshot>>>,
}

impl SnapshotCache {
    /// Returns a snapshot with all writes that have completed.
    pub(crate) fn latest(&self, database: &Arc<Database>) -> Arc<OwnedSnapshot> {
        let slot = self.0.get_or_default();

        let mut cached = slot.snapshot.lock();
        if let Some(snapshot) = &*cached
            && snapshot.sequence_number() == database.db().latest_sequence_number()
        {
            return snapshot.clone();
        }

        slot.is_used.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);

        let snapshot = Arc::new(OwnedSnapshot::new(database.clone()));
        cached.insert(snapshot).clone()
    }

    /// Releases the snapshots that no reader holds.
    pub(crate) fn clear(&self) {
        fence(Ordering::SeqCst);

        for slot in self
            .0
            .iter()
            .filter(|slot| slot.is_used.load(Ordering::Relaxed))
        {
            let mut cached = slot.snapshot.lock();
            slot.is_used.store(false, Ordering::Relaxed);
            let outdated = cached.take();

            // The reader need not wait for the release.
            drop(cached);
            drop(outdated);
        }
    }
}

#[cfg(test)]
mod tests {
    use engine_traits::{Cf, KvEngine as _, Peekable as _, WriteBatch as _, WriteOptions};
    use rocksdb::properties::NUM_SNAPSHOTS;

    use crate::{Config, RocksEngine};

    #[test]
    fn reads_share_a_snapshot_until_a_write_releases_it() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &Config::default()).unwrap();
        let open_snapshots = || engine.database.property(Cf::Default, NUM_SNAPSHOTS);

        let earlier = [engine.snapshot(), engine.snapshot()];
        assert_eq!(open_snapshots(), 1);

        // A thread that reads once, and never again.
        std::thread::scope(|scope| drop(scope.spawn(|| drop(engine.snapshot()))));

        let mut batch = engine.write_batch();
        batch.put(Cf::Default, b"key", b"value");
        engine.write(batch, &WriteOptions::default()).unwrap();

        assert_eq!(earlier[0].get(Cf::Default, b"key").unwrap(), None);
        drop(earlier);
        assert_eq!(open_snapshots(), 0);
        assert!(
            engine
                .snapshot()
                .get(Cf::Default, b"key")
                .unwrap()
                .is_some()
        );

        // The cached snapshot does not keep the directory locked.
        drop(engine);
        RocksEngine::open(directory.path(), &Config::default()).unwrap();
    }
}
