//! Under API V1, raw and transactional keys cannot reach each other.

use std::collections::BTreeMap;

use engine_traits::Cf;
use futures::future::{BoxFuture, FutureExt as _, join};
use kvproto_core::errorpb;
use runtime::Rng;
use storage::{CasRequest, Error, RawGetCommand, RawKeys, RawScanRequest, Result};
use test_case::test_case;
use test_tools::requests;
use txn_types::{Key, KeyRange, TimeStamp, Write, WriteType};

use crate::harness::{Client as _, World, tracker};

const SEEDS: u64 = 100;
const START_TS: u64 = 10;
const READ_TS: u64 = 1_000_000;

/// Too long for a lock or a write record, so it is stored in the default column family.
const LONG_VALUE: [u8; 400] = [7; 400];

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns the stored key of a version.
fn version(key: &[u8], ts: u64) -> Vec<u8> {
    Key::from_raw(key)
        .append_ts(TimeStamp::new(ts))
        .into_encoded()
}

fn prewrite(world: &World, key: &[u8], value: &[u8], start_ts: u64) {
    let request = requests::prewrite([requests::put(key, value)], start_ts);
    world.execute(request).unwrap();
}

fn commit(world: &World, key: &[u8], start_ts: u64) {
    let request = requests::commit([key], start_ts, start_ts + 1);
    world.execute(request).unwrap();
}

fn txn_get(world: &World, key: &[u8]) -> Option<Vec<u8>> {
    let read = world.storage.get_at(world.context(), key, READ_TS);
    world.run(read).unwrap().map(|entry| entry.value)
}

fn raw_put(world: &World, cf: Cf, key: &[u8]) -> Result<()> {
    let pair = (key.to_vec(), b"raw".to_vec());
    let ctx = world.context();

    world.run(
        world
            .storage
            .raw_put(ctx, cf.to_string(), pair, 0, tracker()),
    )
}

fn raw_pairs(world: &World, cf: Cf, reverse: bool) -> Pairs {
    let request = RawScanRequest {
        limit: usize::MAX,
        reverse,
        ..RawScanRequest::default()
    };
    let ctx = world.context();

    let scan = world
        .storage
        .raw_scan(ctx, cf.to_string(), request, tracker());
    world.run(scan).unwrap().into_iter().collect()
}

fn delete_raw_range(world: &World, cf: Cf, range: KeyRange) -> BoxFuture<'static, Result<()>> {
    let ctx = world.context();

    world
        .storage
        .raw_delete_range(ctx, cf.to_string(), range.start, range.end, tracker())
        .boxed()
}

fn delete_txn_range(world: &World, range: &KeyRange) -> BoxFuture<'static, Result<()>> {
    let start = Key::from_raw(&range.start);
    let end = Key::from_raw(&range.end);

    world
        .storage
        .delete_range(world.context(), start, end, false, tracker())
        .boxed()
}

/// Returns a store in which `done` is committed and `locked` is prewritten, with long values.
fn store_with_transactions() -> World {
    let world = World::new(1);

    prewrite(&world, b"done", &LONG_VALUE, START_TS);
    commit(&world, b"done", START_TS);
    prewrite(&world, b"locked", &LONG_VALUE, START_TS + 5);
    world
}

#[test_case(Cf::Default, version(b"done", START_TS); "committed value")]
#[test_case(Cf::Default, version(b"locked", START_TS + 5); "prewritten value")]
#[test_case(Cf::Write, version(b"done", START_TS + 1); "write record")]
#[test_case(Cf::Lock, Key::from_raw(b"locked").into_encoded(); "lock")]
fn raw_calls_neither_see_nor_change_an_entry_of_a_transaction(cf: Cf, stored_key: Vec<u8>) {
    let world = store_with_transactions();
    let storage = &world.storage;
    let before = world.show(None);

    let get = RawGetCommand {
        cf: cf.to_string(),
        ..RawGetCommand::new(world.context(), stored_key.clone(), tracker())
    };
    assert_eq!(world.run(storage.raw_get(get)).unwrap(), None);
    assert_eq!(raw_pairs(&world, cf, false), Pairs::new());

    let put_if_absent = CasRequest {
        key: stored_key.clone(),
        expected: None,
        value: b"raw".to_vec(),
        ttl: 0,
        delete: false,
    };
    let put = raw_put(&world, cf, &stored_key);
    let swap =
        storage.raw_compare_and_swap(world.context(), cf.to_string(), put_if_absent, tracker());
    let swap = world.run(swap).map(drop);
    let delete = storage.raw_delete(world.context(), cf.to_string(), stored_key, tracker());
    let delete = world.run(delete);

    for result in [put, swap, delete] {
        assert!(
            matches!(result, Err(Error::InvalidRequest(_))),
            "{result:?}"
        );
    }

    let everything = KeyRange::default();
    world.run(delete_raw_range(&world, cf, everything)).unwrap();

    assert_eq!(world.show(None), before);
    assert_eq!(world.count(), ["default=2 lock=1 write=1"]);
}

#[test_case(Cf::Write, version(b"new", START_TS); "write record")]
#[test_case(Cf::Lock, Key::from_raw(b"new").into_encoded(); "lock")]
#[test_case(Cf::Write, [version(b"new", START_TS), vec![0]].concat(); "key among versions")]
fn raw_put_cannot_forge(cf: Cf, stored_key: Vec<u8>) {
    let world = World::new(1);

    let result = raw_put(&world, cf, &stored_key);

    assert!(
        matches!(result, Err(Error::InvalidRequest(_))),
        "{result:?}"
    );
    assert_eq!(world.count(), ["default=0 lock=0 write=0"]);
}

#[test]
fn range_deletions_spare_raw_keys_in_the_other_column_families() {
    let world = store_with_transactions();
    for cf in Cf::DATA {
        raw_put(&world, cf, b"extra").unwrap();
    }

    let range = KeyRange::new(b"a", b"z");
    world.run(delete_txn_range(&world, &range)).unwrap();

    assert_eq!(world.count(), ["default=1 lock=1 write=1"]);
    for cf in Cf::DATA {
        assert!(raw_pairs(&world, cf, false).contains_key(b"extra".as_slice()));
    }
}

/// Draws one of a few keys, which differ around their ninth byte, where the encoding has a marker.
fn draw_key(rng: &Rng) -> Vec<u8> {
    const BYTES: [u8; 4] = [0, b'a', 0xF8, 0xFF];

    let suffix_len = rng.below(4);
    let suffix = (0..suffix_len).map(|_| BYTES[rng.below(BYTES.len() as u64) as usize]);

    b"prefix/".iter().copied().chain(suffix).collect()
}

fn draw_range(rng: &Rng) -> KeyRange {
    let mut bounds = [draw_key(rng), draw_key(rng)];
    bounds.sort();

    KeyRange::new(&bounds[0], &bounds[1])
}

#[test]
fn each_kind_follows_its_own_model() {
    for seed in 0..SEEDS {
        let world = World::new(seed);
        let rng = Rng::from_seed(seed);

        let mut raw = Pairs::new();
        let mut transactional: BTreeMap<Vec<u8>, Option<Vec<u8>>> = BTreeMap::new();

        for step in 1..=60 {
            let key = draw_key(&rng);
            let start_ts = step * 10;

            match rng.below(12) {
                0..=3 => {
                    let value = vec![step as u8; LONG_VALUE.len()];
                    prewrite(&world, &key, &value, start_ts);
                    commit(&world, &key, start_ts);

                    transactional.insert(key, Some(value));
                }
                choice @ 4..=9 => {
                    // Half of the raw keys look like versions, between those of transactions.
                    let key = match choice % 2 {
                        0 => version(&key, rng.below(step) * 10 + 5),
                        _ => key,
                    };
                    raw_put(&world, Cf::Default, &key).unwrap();

                    raw.insert(key, b"raw".to_vec());
                }
                10 => {
                    let range = draw_range(&rng);
                    raw.retain(|key, _| !range.contains(key));

                    let deletion = delete_raw_range(&world, Cf::Default, range);
                    world.run(deletion).unwrap();
                }
                _ => {
                    let range = draw_range(&rng);
                    world.run(delete_txn_range(&world, &range)).unwrap();

                    for (_, value) in transactional.range_mut(range.start..range.end) {
                        *value = None;
                    }
                }
            }

            // A long value that a deletion has left behind would show here too.
            let reverse = step % 2 == 0;
            assert_eq!(raw_pairs(&world, Cf::Default, reverse), raw, "seed {seed}");
        }

        for (key, value) in transactional {
            assert_eq!(txn_get(&world, &key), value, "seed {seed}");
        }
    }
}

fn destroy(world: &World, raw_keys: RawKeys) -> Result<()> {
    let storage = &world.storage;

    world.run(storage.unsafe_destroy_range(b"a".to_vec(), b"z".to_vec(), raw_keys))
}

#[test_case(Cf::Default; "default")]
#[test_case(Cf::Lock; "lock")]
#[test_case(Cf::Write; "write")]
fn destruction_spares_raw_keys_unless_it_is_told_otherwise(cf: Cf) {
    let world = store_with_transactions();
    for key in [b"a", b"e", b"f", b"y"] {
        raw_put(&world, cf, key).unwrap();
    }
    let raw = raw_pairs(&world, cf, false);

    destroy(&world, RawKeys::Spare).unwrap();

    // A long value without its lock or its write record would show as a raw pair.
    assert_eq!(raw_pairs(&world, cf, false), raw);
    assert_eq!(txn_get(&world, b"done"), None);
    assert_eq!(txn_get(&world, b"locked"), None);

    destroy(&world, RawKeys::Destroy).unwrap();

    assert_eq!(raw_pairs(&world, cf, false), Pairs::new());
}

#[test]
fn destruction_spares_a_concurrent_raw_put() {
    for seed in 0..SEEDS {
        let world = World::new(seed);
        prewrite(&world, b"done", &LONG_VALUE, START_TS);
        commit(&world, b"done", START_TS);

        let storage = &world.storage;
        let write = storage.put_raw(world.context(), b"k", b"raw");
        let destruction =
            storage.unsafe_destroy_range(b"a".to_vec(), b"z".to_vec(), RawKeys::Spare);

        let (destroyed, written) = world.run(join(world.start(destruction), world.start(write)));
        destroyed.unwrap();
        written.unwrap();

        let expected = Pairs::from([(b"k".to_vec(), b"raw".to_vec())]);
        assert_eq!(
            raw_pairs(&world, Cf::Default, false),
            expected,
            "seed {seed}"
        );
        assert_eq!(txn_get(&world, b"done"), None, "seed {seed}");
    }
}

#[test]
fn destruction_is_rejected_if_both_kinds_share_a_stored_key() {
    let world = store_with_transactions();
    raw_put(&world, Cf::Default, Key::from_raw(b"locked").as_encoded()).unwrap();

    let result = destroy(&world, RawKeys::Spare);

    assert!(
        matches!(result, Err(Error::InvalidRequest(_))),
        "{result:?}"
    );
    assert_eq!(txn_get(&world, b"done").unwrap(), LONG_VALUE);
}

#[test_case(Cf::Lock; "lock")]
#[test_case(Cf::Write; "write")]
fn raw_range_deletion_among_locks_and_records_removes_only_raw_keys(cf: Cf) {
    let world = store_with_transactions();
    for key in [b"a", b"e", b"z"] {
        raw_put(&world, cf, key).unwrap();
    }

    let deletion = delete_raw_range(&world, cf, KeyRange::new(b"a", b"z"));
    world.run(deletion).unwrap();

    let left: Vec<Vec<u8>> = raw_pairs(&world, cf, false).into_keys().collect();
    assert_eq!(left, [b"z"]);

    commit(&world, b"locked", START_TS + 5);
    assert_eq!(txn_get(&world, b"done").unwrap(), LONG_VALUE);
    assert_eq!(txn_get(&world, b"locked").unwrap(), LONG_VALUE);
}

/// Returns whether a write has taken effect. A range deletion in flight may have rejected it.
fn has_succeeded<T>(result: Result<T>, is_rejection: fn(&errorpb::Error) -> bool) -> bool {
    let Err(error) = result else {
        return true;
    };

    let Error::Kv(error) = error else {
        panic!("{error}");
    };
    assert!(is_rejection(error.region_error().unwrap()), "{error}");
    false
}

#[test]
fn raw_range_deletion_spares_a_concurrent_prewrite() {
    let mut successes = 0;

    for seed in 0..SEEDS {
        let world = World::new(seed);

        let deletion = delete_raw_range(&world, Cf::Default, KeyRange::new(b"a", b"z"));
        let request = requests::prewrite([requests::put("k", LONG_VALUE)], START_TS);
        let write = world.send(request);

        let (deleted, written) = world.run(join(world.start(deletion), world.start(write)));
        deleted.unwrap();

        if has_succeeded(written, errorpb::Error::has_stale_command) {
            commit(&world, b"k", START_TS);
            assert_eq!(txn_get(&world, b"k").unwrap(), LONG_VALUE, "seed {seed}");
            successes += 1;
        }
    }
    assert!(0 < successes && successes < SEEDS, "{successes}");
}

#[test]
fn transactional_range_deletion_spares_a_concurrent_raw_put() {
    let mut successes = 0;

    for seed in 0..SEEDS {
        let world = World::new(seed);

        let deletion = delete_txn_range(&world, &KeyRange::new(b"a", b"z"));
        let write = world.storage.put_raw(world.context(), b"k", b"raw");

        let (deleted, written) = world.run(join(world.start(deletion), world.start(write)));
        deleted.unwrap();

        if has_succeeded(written, errorpb::Error::has_proposal_in_merging_mode) {
            assert_eq!(
                raw_pairs(&world, Cf::Default, false).len(),
                1,
                "seed {seed}"
            );
            successes += 1;
        }
    }
    assert!(0 < successes && successes < SEEDS, "{successes}");
}

#[test]
fn range_deletions_are_rejected_while_an_ingest_is_in_flight() {
    let world = store_with_transactions();
    raw_put(&world, Cf::Default, b"raw").unwrap();

    let range = KeyRange::new(b"a", b"z");
    let region_id = world.context().get_region_id();
    let ingest = world.storage.ingest_gate().admit_ingest(region_id).unwrap();

    for deletion in [
        delete_raw_range(&world, Cf::Default, range.clone()),
        delete_txn_range(&world, &range),
    ] {
        let is_retried = errorpb::Error::has_proposal_in_merging_mode;
        assert!(!has_succeeded(world.run(deletion), is_retried));
    }
    assert_eq!(raw_pairs(&world, Cf::Default, false).len(), 1);

    drop(ingest);
    let deletion = delete_raw_range(&world, Cf::Default, range);
    world.run(deletion).unwrap();
    assert!(raw_pairs(&world, Cf::Default, false).is_empty());
}

#[test]
fn raw_calls_are_rejected_at_a_replayed_value_until_its_record_has_arrived() {
    let world = World::new(1);
    raw_put(&world, Cf::Default, b"raw").unwrap();
    world.storage.ingest_gate().set_gc_paused(true);

    let stored_key = |ts: u64| Key::from_encoded(version(b"k", ts));
    world.put(Cf::Default, &stored_key(START_TS), &LONG_VALUE);

    let request = RawScanRequest {
        limit: usize::MAX,
        ..RawScanRequest::default()
    };
    let scan = world
        .storage
        .raw_scan(world.context(), Cf::Default.to_string(), request, tracker());
    let delete_all = || world.run(delete_raw_range(&world, Cf::Default, KeyRange::default()));

    for result in [world.run(scan).map(drop), delete_all()] {
        assert!(
            matches!(result, Err(Error::InvalidRequest(_))),
            "{result:?}"
        );
    }

    let record = Write::new(WriteType::Put, START_TS.into(), None).to_bytes();
    world.put(Cf::Write, &stored_key(START_TS + 1), &record);

    assert_eq!(raw_pairs(&world, Cf::Default, false).len(), 1);
    delete_all().unwrap();
    assert_eq!(txn_get(&world, b"k").unwrap(), LONG_VALUE);
}

#[test]
fn range_in_which_the_kinds_alternate_too_often_is_rejected_whole() {
    const KEYS: u32 = 50_010;
    let world = World::new(1);

    let record = Write::new(WriteType::Put, START_TS.into(), None).to_bytes();
    for number in 0..KEYS {
        let key = Key::from_raw(&number.to_be_bytes());
        let at = |ts: u64| key.clone().append_ts(ts.into());

        world.put(Cf::Write, &at(START_TS + 1), &record);
        world.put(Cf::Default, &at(START_TS), b"transactional");
        world.put(Cf::Default, &key, b"raw");
    }
    let before = world.count();

    let result = world.run(delete_raw_range(&world, Cf::Default, KeyRange::default()));

    assert!(
        matches!(result, Err(Error::InvalidRequest(_))),
        "{result:?}"
    );
    assert_eq!(world.count(), before);
}

#[test]
fn transactional_deletion_among_too_many_raw_keys_changes_nothing() {
    const RAW_KEYS: u32 = 10_010;
    let world = World::new(1);

    for number in 0..RAW_KEYS {
        let key = Key::from_encoded(format!("raw{number:05}").into_bytes());
        world.put(Cf::Default, &key, b"raw");
    }
    let range = KeyRange::new(b"a", b"z");

    // A region without transactions has nothing to delete.
    let before = world.count();
    world.run(delete_txn_range(&world, &range)).unwrap();
    assert_eq!(world.count(), before);

    prewrite(&world, b"k", &LONG_VALUE, START_TS);
    commit(&world, b"k", START_TS);

    let result = world.run(delete_txn_range(&world, &range));

    assert!(
        matches!(result, Err(Error::InvalidRequest(_))),
        "{result:?}"
    );
    assert_eq!(txn_get(&world, b"k").unwrap(), LONG_VALUE);
}
