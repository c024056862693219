//! The conformance suite: tests that are generic over the engine.
//!
//! An engine's integration tests call [`run_all`], and [`run_crash`] with a function that crashes
//! the engine. A failed check panics with the details. `make` returns a new empty engine on each
//! call.

#![allow(
    clippy::unwrap_used,
    reason = "test code: an engine's error is a failed check"
)]

mod batches;
mod crash;
mod files;
mod iterators;
mod maintenance;
mod model;
mod points;
mod prefixes;
mod snapshots;

use crate::{Cf, EngineIterator, IterOptions, Iterable, KvEngine, WriteBatch, WriteOptions};

/// Runs all checks except crashes, and compares `model_cases` random histories with a `BTreeMap`.
pub fn run_all<E: KvEngine>(make: impl Fn() -> E, model_cases: u32) {
    run_reads_and_writes(&make, model_cases);
    maintenance::run(&make);
}

/// Like [`run_all`], for an engine that accepts no compaction filter.
pub fn run_reads_and_writes<E: KvEngine>(make: impl Fn() -> E, model_cases: u32) {
    points::run(&make);
    batches::run(&make);
    iterators::run(&make);
    prefixes::run(&make);
    snapshots::run(&make);
    files::run(&make);
    model::run(&make, model_cases);
}

/// Runs the crash checks. `crash` takes the running engine and returns the reopened one.
pub fn run_crash<E: KvEngine>(make: impl Fn() -> E, crash: impl Fn(E) -> E) {
    crash::run(&make, &crash);
}

type Entry = (Vec<u8>, Vec<u8>);

fn entry(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Entry {
    (key.as_ref().to_vec(), value.as_ref().to_vec())
}

/// Writes one batch that `fill` fills, without a sync.
fn write<E: KvEngine>(engine: &E, fill: impl FnOnce(&mut E::WriteBatch)) {
    write_with(engine, &WriteOptions::default(), fill);
}

fn write_with<E: KvEngine>(engine: &E, opts: &WriteOptions, fill: impl FnOnce(&mut E::WriteBatch)) {
    let mut batch = engine.write_batch();
    fill(&mut batch);
    engine.write(batch, opts).unwrap();
}

fn put_all<E: KvEngine>(engine: &E, cf: Cf, keys: &[&str]) {
    write(engine, |batch| {
        for key in keys {
            batch.put(cf, key.as_bytes(), format!("value of {key}").as_bytes());
        }
    });
}

/// All entries within the options' bounds, forward; checks that backward gives the same.
fn scan(source: &impl Iterable, cf: Cf, opts: IterOptions) -> Vec<Entry> {
    let mut iter = source.iter(cf, opts).unwrap();
    let mut forward = Vec::new();
    let mut valid = iter.seek_to_first().unwrap();
    while valid {
        assert!(iter.valid());
        forward.push(entry(iter.key(), iter.value()));
        valid = iter.next().unwrap();
    }
    assert!(!iter.valid());
    let mut backward = Vec::new();
    let mut valid = iter.seek_to_last().unwrap();
    while valid {
        backward.push(entry(iter.key(), iter.value()));
        valid = iter.prev().unwrap();
    }
    backward.reverse();
    assert_eq!(
        forward, backward,
        "forward and backward scans of {cf} differ"
    );
    forward
}

fn scan_all(source: &impl Iterable, cf: Cf) -> Vec<Entry> {
    scan(source, cf, IterOptions::default())
}

fn keys(entries: &[Entry]) -> Vec<&str> {
    entries
        .iter()
        .map(|(key, _)| std::str::from_utf8(key).unwrap())
        .collect()
}
