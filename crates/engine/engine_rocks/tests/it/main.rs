//! Integration tests of the RocksDB engine: the conformance suite, opening, corruption, size.

#![allow(clippy::unwrap_used, reason = "test code")]

#[cfg(target_os = "linux")]
mod bad_sector;
mod blobs;
mod corrupt_sst;
mod corruption;
#[cfg(target_os = "linux")]
mod damage_sweep;
mod encrypted;
mod estimates;
mod fixture;
mod lock_tombstones;
mod lost_log;
mod manifest;
mod newer_entries;
mod only_cached;
mod open;
mod power_loss;
mod size;
mod wal_bypass;
mod write_errors;

use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine, WriteBatch, WriteOptions, conformance};

use crate::fixture::{Directories, copy_directory, tiny};

#[test]
fn conforms() {
    let directories = Directories::new();
    conformance::run_all(
        || RocksEngine::open(directories.fresh(), &tiny()).unwrap(),
        40,
    );
}

/// Simulates a killed process: data passed to the OS survives, buffered data does not.
#[test]
fn conforms_when_it_crashes() {
    let directories = Directories::new();
    let make = || RocksEngine::open(directories.fresh(), &tiny()).unwrap();
    conformance::run_crash(make, |engine| {
        let copy = directories.fresh();
        copy_directory(engine.path(), &copy);
        drop(engine);
        RocksEngine::open(copy, &tiny()).unwrap()
    });
}

#[test]
fn every_write_is_synced_on_request() {
    let directories = Directories::new();
    let engine = RocksEngine::open(directories.fresh(), &tiny()).unwrap();
    for sync in [true, false] {
        let before = engine.stats().wal_syncs;
        for n in 0..10_u8 {
            let mut batch = engine.write_batch();
            batch.put(Cf::Default, &[n], b"v");
            engine
                .write(
                    batch,
                    &WriteOptions {
                        sync,
                        disable_wal: false,
                    },
                )
                .unwrap();
        }
        assert_eq!(engine.stats().wal_syncs - before, if sync { 10 } else { 0 });
    }
}
