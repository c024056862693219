//! GC beside range deletions and restores: it never acts on versions that were replaced.

use std::sync::Arc;

use api_version::{ApiV2, KvFormat as _, RawValue};
use concurrency_manager::SafePoint;
use engine_mem::MemEngine;
use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    Cf, CompactionFilter, KvEngine, Peekable as _, Verdict, WriteBatch as _, WriteOptions,
};
use gc::{Data, Pass};
use tempfile::TempDir;
use txn_types::TimeStamp;
use txn_types::WriteType::{self, Delete, Put, Rollback};

use crate::store::{self, Record, versioned};

const SAFE_POINT: u64 = 1000;

fn safe_point() -> SafePoint {
    let safe_point = SafePoint::default();
    safe_point.advance(TimeStamp::new(SAFE_POINT));
    safe_point
}

fn open(directory: &TempDir) -> RocksEngine {
    RocksEngine::open(directory.path(), &Config::default()).unwrap()
}

fn commit(engine: &impl KvEngine, key: &str, commit_ts: u64, kind: WriteType) {
    let record = Record {
        key: key.into(),
        commit: commit_ts,
        start: commit_ts - 1,
        kind,
        long: false,
        fence: 0,
    };
    store::put(engine, &record);
}

fn commit_timestamps(engine: &impl KvEngine) -> Vec<u64> {
    let records = store::records(engine);
    records.iter().map(|record| record.commit).collect()
}

fn delete_all(engine: &impl KvEngine, cf: Cf) {
    let mut batch = engine.write_batch();
    batch.delete_range(cf, keys::DATA_MIN_KEY, keys::DATA_MAX_KEY);
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

fn new_pass<E: KvEngine>(engine: &E) -> Pass<E> {
    Pass::new(
        engine.clone(),
        Data::Transactions,
        TimeStamp::new(SAFE_POINT),
        0,
    )
}

fn finish(mut pass: Pass<impl KvEngine>) {
    while !pass.step(1).unwrap().is_done {}
}

/// The engine is reopened, so it knows of the range deletion only what any version has stored.
#[test]
fn deleted_version_does_not_hide_a_restored_one_from_the_filter() {
    let directory = TempDir::new().unwrap();
    let engine = open(&directory);
    commit(&engine, "a", 30, Put);
    commit(&engine, "b", 31, Delete);
    engine.compact_range(Cf::Write, None, None).unwrap();

    delete_all(&engine, Cf::Write);
    commit(&engine, "a", 10, Put);
    commit(&engine, "a", 20, Put);
    commit(&engine, "b", 11, Put);
    commit(&engine, "b", 21, Rollback);
    drop(engine);

    let engine = open(&directory);
    store::filter(&engine, Cf::Write, gc::write_filter(safe_point()));
    engine.compact_range(Cf::Write, None, None).unwrap();

    assert_eq!(commit_timestamps(&engine), [20, 11]);
}

#[test]
fn deleted_raw_version_does_not_hide_a_restored_one_from_the_filter() {
    let directory = TempDir::new().unwrap();
    let engine = open(&directory);
    let no_expiry = Arc::new(|| -> CompactionFilter { Box::new(|_, _| Verdict::Keep) });
    store::filter(
        &engine,
        Cf::Default,
        gc::raw_filter(safe_point(), no_expiry),
    );

    let key = |ts| versioned(b"r\0\0\0key", ts);
    let put = |ts| {
        let mut batch = engine.write_batch();
        let value = ApiV2::encode_raw_value(RawValue::new(b"v".as_slice()));
        batch.put(Cf::Default, &key(ts), &value);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
    };

    put(30);
    engine.compact_range(Cf::Default, None, None).unwrap();
    delete_all(&engine, Cf::Default);
    put(20);
    engine.compact_range(Cf::Default, None, None).unwrap();

    assert!(engine.get(Cf::Default, &key(20)).unwrap().is_some());
}

#[test]
fn running_compaction_does_not_remove_what_is_restored_meanwhile() {
    let directory = TempDir::new().unwrap();
    let engine = open(&directory);
    commit(&engine, "a", 30, Put);
    commit(&engine, "a", 20, Put);
    commit(&engine, "b", 40, Put);

    // The range is replaced when the compaction has decided to remove a@20, and has reached b@40.
    let restorer = Arc::new(std::sync::Mutex::new(Some(engine.clone())));
    let factory = move || -> CompactionFilter {
        let restorer = restorer.clone();
        let mut filter = gc::write_filter(safe_point())();
        Box::new(move |key, value| {
            if let Some(engine) = restorer.lock().unwrap().take_if(|_| key.starts_with(b"b")) {
                delete_all(&engine, Cf::Write);
                commit(&engine, "a", 20, Put);
            }
            filter(key, value)
        })
    };
    store::filter(&engine, Cf::Write, Arc::new(factory));

    for _ in 0..2 {
        engine.compact_range(Cf::Write, None, None).unwrap();
        assert_eq!(commit_timestamps(&engine), [20]);
    }
}

fn restore_between_steps_revives_no_row(engine: &impl KvEngine) {
    let write_history = || {
        for key in ["a", "b"] {
            commit(engine, key, 10, Put);
            commit(engine, key, 20, Delete);
        }
    };
    write_history();

    // The step removes a@10, and carries the deletion of a@20 over to the next step.
    let mut pass = new_pass(engine);
    pass.step(1).unwrap();
    delete_all(engine, Cf::Write);
    write_history();
    finish(pass);
    assert_eq!(store::read(&store::records(engine), b"a", SAFE_POINT), None);

    finish(new_pass(engine));
    assert_eq!(store::records(engine), []);
}

#[test]
fn restore_between_two_steps_of_a_pass_revives_no_row() {
    let directory = TempDir::new().unwrap();
    restore_between_steps_revives_no_row(&open(&directory));
    restore_between_steps_revives_no_row(&MemEngine::new());
}

#[test]
fn pass_that_paused_within_a_key_keeps_its_restored_version() {
    let engine = MemEngine::new();
    for commit_ts in 10..100 {
        commit(&engine, "a", commit_ts, Put);
    }

    let mut pass = new_pass(&engine);
    assert!(!pass.step(1).unwrap().is_done);
    delete_all(&engine, Cf::Write);
    commit(&engine, "a", 10, Put);
    finish(pass);

    assert_eq!(commit_timestamps(&engine), [10]);
}

#[test]
fn pass_skips_only_the_range_that_is_being_replaced() {
    let engine = MemEngine::new();
    for (key, commit_ts) in [("a", 10), ("b", 20), ("c", 30)] {
        commit(&engine, key, commit_ts, Put);
        commit(&engine, key, commit_ts + 5, Put);
    }

    let restored = keys::data_key(b"b")..keys::data_key(b"c");
    let _latch = engine.range_latches().latch(&[restored]);
    assert!(new_pass(&engine).step(100).unwrap().is_done);

    assert_eq!(commit_timestamps(&engine), [15, 25, 20, 35]);
}

#[test]
fn tombstone_stays_while_an_sst_is_staged_for_its_range() {
    let engine = MemEngine::new();
    commit(&engine, "a", 10, Put);
    commit(&engine, "a", 20, Delete);
    commit(&engine, "x", 30, Delete);

    let staged_range = keys::data_key(b"a")..keys::data_key(b"b");
    let list: gc::ListStagedRanges = Arc::new(move || vec![staged_range.clone()]);
    let mut pass = new_pass(&engine).with_staged_ranges(list);
    while !pass.step(1).unwrap().is_done {}

    assert_eq!(commit_timestamps(&engine), [20]);
    assert_eq!(pass.next_due(), TimeStamp::new(20));

    finish(new_pass(&engine));
    assert!(commit_timestamps(&engine).is_empty());
}
