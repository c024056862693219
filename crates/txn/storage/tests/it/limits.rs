//! Invalid requests: each gets its own error, and the store keeps serving.

use engine_traits::Cf;
use kvproto_core::kvrpcpb::{self, APIVersion};
use storage::{Error, ScanOptions};
use test_tools::requests::{self, put};
use txn_types::{Key, TimeStamp, Write, WriteType};

use crate::harness::{Client as _, World, tracker};

fn versioned(world: &World, version: APIVersion) -> kvrpcpb::Context {
    let mut ctx = world.context();
    ctx.set_api_version(version);
    ctx
}

#[test]
fn api_version_is_checked_where_the_protocol_says() {
    let world = World::new(1);
    let ctx = || versioned(&world, APIVersion::V2);
    let text = |cmd: &str| {
        format!(
            "Api version in request does not match with TiKV storage, cmd: {cmd}, storage: V1, \
             request: V2"
        )
    };
    let key = || Key::from_raw(b"x");
    let ts = TimeStamp::new(5);
    let storage = &world.storage;
    let get = world.run(storage.get_at(ctx(), b"x", 5)).unwrap_err();
    assert_eq!(get.to_string(), text("get"));
    let batch = world.run(storage.batch_get(ctx(), vec![key()], ts, false, tracker()));
    assert_eq!(batch.unwrap_err().to_string(), text("batch_get"));
    let options = ScanOptions {
        limit: 1,
        ..ScanOptions::default()
    };
    let scan = world.run(storage.scan(ctx(), key(), None, options, ts, tracker()));
    assert_eq!(scan.unwrap_err().to_string(), text("scan"));

    let mut prewrite = requests::prewrite([put("", "")], 10);
    prewrite.set_primary_lock(b"x".to_vec());
    prewrite.set_lock_ttl(0);
    let rejected = world.run(storage.send(ctx(), prewrite));
    assert_eq!(rejected.unwrap_err().to_string(), text("prewrite"));

    let raw = world.run(storage.get_raw(ctx(), b"r"));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_get"));
    let raw = world.run(storage.put_raw(ctx(), b"r", b"v"));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_put"));
    let raw = world.run(storage.scan_raw(ctx(), 1));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_scan"));
    assert_eq!(world.show(None), ["nothing"]);

    // Commands that clean up after a transaction always pass.
    let rejected = world.run(storage.send(ctx(), requests::commit(["x"], 10, 20)));
    assert!(matches!(
        rejected,
        Err(Error::Mvcc(mvcc::Error::TxnLockNotFound { .. }))
    ));
    let locks = storage.locks_up_to(ctx(), 5);
    assert!(world.run(locks).unwrap().is_empty());
}

#[test]
fn region_errors_come_through_as_they_are() {
    let world = World::new(1);
    let mut ctx = world.context();
    ctx.mut_peer().set_store_id(77);
    let read = world.storage.get_raw(ctx.clone(), b"k");
    let Err(Error::Kv(kv::Error::Region(error))) = world.run(read) else {
        panic!("a region error");
    };
    assert_eq!(error.get_store_not_match().get_request_store_id(), 77);
    let write = world.storage.put_raw(ctx.clone(), b"k", b"v");
    assert!(matches!(
        world.run(write),
        Err(Error::Kv(kv::Error::Region(_)))
    ));
    let (start, end) = (Key::from_raw(b"a"), Key::from_raw(b"b"));
    let notified = world.storage.delete_range(ctx, start, end, true, tracker());
    assert!(matches!(
        world.run(notified),
        Err(Error::Kv(kv::Error::Region(_)))
    ));
}

/// A store that limits writes and read results to 10,000 bytes.
fn narrow() -> World {
    let config = storage::Config {
        max_write_size: online_config::ReadableSize(10_000),
        max_read_size: online_config::ReadableSize(10_000),
        ..storage::Config::default()
    };
    World::over(engine_mem::MemEngine::new(), 1, &config)
}

const TOO_MUCH: &str = "max read size exceeded, limit: 10000: ask for fewer keys";

#[test]
fn values_that_a_lock_request_returns_are_bounded_in_bytes() {
    let world = narrow();
    let mut write = requests::prewrite([put("k", [b'v'; 4000])], 10);
    write.set_lock_ttl(0);
    write.set_try_one_pc(true);
    world.execute(write).unwrap();
    // Each mention of the key takes a few bytes in the request, and 4,000 in the response.
    let ask = |times: usize| {
        let mut request = requests::pessimistic_lock(vec!["k"; times], 20, 20);
        request.set_lock_ttl(0);
        request.set_return_values(true);
        world.execute(request)
    };
    assert_eq!(ask(3).unwrap_err().to_string(), TOO_MUCH);
    let locks = world.storage.locks_up_to(world.context(), 30);
    assert!(world.run(locks).unwrap().is_empty());
    assert_eq!(ask(2).unwrap().keys.len(), 2);
    assert_eq!(world.storage.memory_quota().used(), 0);
}

#[test]
fn locks_in_responses_are_bounded_in_bytes() {
    let world = narrow();
    let prewrite = |start: u64, primary: &[u8], keys: &[&[u8]], secondaries: Vec<Vec<u8>>| {
        let mut request = requests::prewrite(keys.iter().map(|key| put(key, "v")), start);
        request.set_primary_lock(primary.to_vec());
        request.set_use_async_commit(true);
        request.set_secondaries(secondaries.into());
        world.execute(request).unwrap().locks.len()
    };
    // Each of these locks lists 100 secondaries.
    for (start, key) in [(10, b"a"), (11, b"b")] {
        assert_eq!(prewrite(start, key, &[key], vec![vec![b's'; 40]; 100]), 0);
    }
    let (ts, key) = (TimeStamp::new(100), Key::from_raw(b"a"));
    let get = |keys| {
        let read = world
            .storage
            .batch_get(world.context(), keys, ts, false, tracker());
        world.run(read).map(|pairs| pairs.len())
    };
    assert_eq!(get(vec![key.clone()]).unwrap(), 1);
    let twice = get(vec![key.clone(), key.clone()]).unwrap_err();
    assert_eq!(twice.to_string(), TOO_MUCH);
    let options = ScanOptions {
        limit: 10,
        ..ScanOptions::default()
    };
    let scan = world
        .storage
        .scan(world.context(), key, None, options, ts, tracker());
    assert_eq!(world.run(scan).unwrap_err().to_string(), TOO_MUCH);
    let locks = world.storage.locks_up_to(world.context(), 100);
    assert_eq!(world.run(locks).unwrap_err().to_string(), TOO_MUCH);
    // Here each names a long primary.
    let primary = vec![b'p'; 3000];
    for keys in [[b"c", b"d"], [b"e", b"f"]] {
        let keys = keys.map(|key| &key[..]);
        assert_eq!(prewrite(12, &primary, &keys, Vec::new()), 0);
    }
    let check = world.send(requests::check_secondary_locks(["c", "d", "e", "f"], 12));
    assert_eq!(world.run(check).unwrap_err().to_string(), TOO_MUCH);
    // A writer resolves the locks one after the other.
    assert_eq!(prewrite(200, b"a", &[b"a", b"b"], Vec::new()), 1);
    assert_eq!(world.storage.memory_quota().used(), 0);
}

#[test]
fn the_history_of_a_key_is_bounded_in_bytes() {
    let world = narrow();
    let (key, value) = (Key::from_raw(b"k"), vec![b'v'; 3000]);
    let put = |start: u64| {
        let record = Write::new(WriteType::Put, start.into(), None).to_bytes();
        let committed = key.clone().append_ts(TimeStamp::from(start + 1));
        world.put(Cf::Write, &committed, &record);
        let long = key.clone().append_ts(start.into());
        world.put(Cf::Default, &long, &value);
    };
    let look = || {
        let look = world
            .storage
            .mvcc_by_key(world.context(), key.clone(), tracker());
        world.run(look).map(|info| info.get_values().len())
    };
    (1..=3).for_each(|n| put(n * 10));
    assert_eq!(look().unwrap(), 3);
    (4..=200).for_each(|n| put(n * 10));
    assert_eq!(look().unwrap_err().to_string(), TOO_MUCH);
    // A failed commit reports the newest records.
    let mut commit = requests::commit(["k"], 5000, 5001);
    commit.set_commit_role(kvrpcpb::CommitRole::Secondary);
    let rejected = world.execute(commit);
    let Err(Error::Mvcc(mvcc::Error::TxnLockNotFound { mvcc_info, .. })) = rejected else {
        panic!("{rejected:?}");
    };
    let info = mvcc_info.unwrap();
    assert_eq!(info.get_writes().len(), 100);
    assert_eq!(info.get_writes()[0].get_commit_ts(), 2001);
    assert!(info.get_values().is_empty());
}

#[test]
fn keys_that_share_a_long_primary_are_bounded_together() {
    let world = narrow();
    let primary = vec![b'p'; 1001];
    // Each is short, but their locks all name the primary.
    let keys = || (0..10u8).map(|n| [n]);
    let puts = || keys().map(|key| put(key, ""));
    let is_too_large = |error: Error| {
        matches!(
            error,
            Error::WriteTooLarge {
                size: 10_010,
                limit: 10_000
            }
        )
    };
    let mut request = requests::prewrite(puts(), 10);
    request.set_primary_lock(primary.clone());
    request.set_lock_ttl(0);
    request.set_try_one_pc(true);
    assert!(is_too_large(world.execute(request).unwrap_err()));

    let mut request = kvrpcpb::FlushRequest::default();
    request.set_start_ts(10);
    request.set_generation(1);
    request.set_primary_key(primary.clone());
    request.set_mutations(puts().collect());
    assert!(is_too_large(world.execute(request).unwrap_err()));

    let mut request = requests::pessimistic_lock(keys(), 10, 10);
    request.set_primary_lock(primary);
    request.set_lock_ttl(0);
    assert!(is_too_large(world.execute(request).unwrap_err()));
}

#[test]
fn reads_are_bounded_in_bytes() {
    let world = narrow();
    for n in 0..3u8 {
        world.put_raw(&[b'a' + n], &[0; 4000]);
    }
    let scan = |limit| world.run(world.storage.scan_raw(world.context(), limit));
    assert_eq!(scan(2).unwrap().len(), 2);
    let too_much = scan(usize::MAX).unwrap_err();
    assert_eq!(too_much.to_string(), TOO_MUCH);
}

/// The default batch sizes of the official clients, with realistic value sizes.
#[test]
fn default_client_requests_fit_the_limits() {
    let world = World::new(1);
    let name = |n: u32| format!("k{n:05}").into_bytes();
    let raw_key = |n| Key::from_encoded(name(n));
    let fill = |keys: u32, bytes: usize| {
        let value = vec![b'v'; bytes];
        (0..keys).for_each(|n| world.put(Cf::Default, &raw_key(n), &value));
    };
    fill(10_240, 6_000);
    let scan = world.storage.scan_raw(world.context(), 10_240);
    assert_eq!(world.run(scan).unwrap().len(), 10_240);
    fill(512, 100_000);
    let keys = (0..512).map(name).collect();
    let get = world
        .storage
        .raw_batch_get(world.context(), String::new(), keys, tracker());
    assert_eq!(world.run(get).unwrap().len(), 512);
    let ts = TimeStamp::new(20);
    let value = vec![b'v'; 10_000];
    let record = Write::new(WriteType::Put, 10.into(), None).to_bytes();
    let keys: Vec<_> = (0..5120).map(|n| Key::from_raw(&name(n))).collect();
    for key in &keys {
        world.put(Cf::Write, &key.clone().append_ts(ts), &record);
        world.put(Cf::Default, &key.clone().append_ts(10.into()), &value);
    }
    let get = world
        .storage
        .batch_get(world.context(), keys, ts, false, tracker());
    assert_eq!(world.run(get).unwrap().len(), 5120);
    assert_eq!(world.storage.memory_quota().used(), 0);
}
