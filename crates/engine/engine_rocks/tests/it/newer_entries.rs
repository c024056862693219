//! The scan that skips the SSTs without a recent version.

use engine_rocks::{Config, RocksEngine};
use engine_traits::{Cf, EngineRange, KvEngine, Snapshot, WriteBatch, WriteOptions};

use crate::fixture::Directories;

const TS_BYTES: usize = 8;

/// Puts or deletes versions of keys with one letter, and flushes them into an SST of their own.
fn flush(engine: &RocksEngine, versions: &[(u8, u64, Option<&[u8]>)]) {
    let mut batch = engine.write_batch();

    for (letter, ts, value) in versions {
        let key = [&[*letter][..], &(!ts).to_be_bytes()].concat();
        match value {
            Some(value) => batch.put(Cf::Write, &key, value),
            None => batch.delete(Cf::Write, &key),
        }
    }

    engine.write(batch, &WriteOptions::SYNCED).unwrap();
    engine.flush(&[Cf::Write]).unwrap();
}

/// Returns the timestamps of all entries that the scan reads. They may include older ones.
fn scanned_above(snapshot: &impl Snapshot, ts: u64) -> Vec<u64> {
    let range: EngineRange = b"a".to_vec()..b"z".to_vec();
    let mut scan = snapshot.newer_entries(Cf::Write, range, ts).unwrap();

    let mut found = Vec::new();
    while let Some((key, _)) = scan.next_entry().unwrap() {
        found.push(!u64::from_be_bytes(*key.last_chunk::<TS_BYTES>().unwrap()));
    }
    found
}

#[test]
fn scan_skips_old_files_and_keeps_to_its_snapshot() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &Config::default()).unwrap();
    let value = Some(&b"v"[..]);

    flush(&engine, &[(b'a', 10, value), (b'c', 20, value)]);
    flush(
        &engine,
        &[(b'b', 21, value), (b'b', 5, value), (b'd', 30, value)],
    );
    let before_deletion = engine.snapshot();
    flush(&engine, &[(b'd', 30, None)]);

    assert_eq!(scanned_above(&before_deletion, 19), [10, 21, 5, 20, 30]);
    assert_eq!(scanned_above(&before_deletion, 20), [21, 5, 30]);
    assert_eq!(scanned_above(&before_deletion, 30), [0; 0]);

    // The file with nothing but the tombstone must not be skipped.
    assert_eq!(scanned_above(&engine.snapshot(), 20), [21, 5]);
}
