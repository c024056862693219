//! Invalid requests: each gets its own error, and the store keeps serving.

use engine_traits::Cf;
use kvproto_core::kvrpcpb::{self, APIVersion, Op};
use storage::{
    AcquirePessimisticLock, CheckSecondaryLocks, Commit, Error, Flush, GetCommand, Prewrite,
    RawGetCommand, RawScanRequest, ScanOptions,
};
use txn_types::{Key, TimeStamp, Write, WriteType};

use crate::harness::{World, tracker};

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
    let get = world
        .run(storage.get(GetCommand::new(ctx(), key(), ts, tracker())))
        .unwrap_err();
    assert_eq!(get.to_string(), text("get"));
    let batch = world.run(storage.batch_get(ctx(), vec![key()], ts, false, tracker()));
    assert_eq!(batch.unwrap_err().to_string(), text("batch_get"));
    let options = ScanOptions {
        limit: 1,
        ..ScanOptions::default()
    };
    let scan = world.run(storage.scan(ctx(), key(), None, options, ts, tracker()));
    assert_eq!(scan.unwrap_err().to_string(), text("scan"));

    let mut req = kvrpcpb::PrewriteRequest::default();
    req.set_context(ctx());
    req.set_start_version(10);
    req.set_primary_lock(b"x".to_vec());
    req.mut_mutations().push(kvrpcpb::Mutation::default());
    let prewrite = Prewrite::try_from(req).unwrap();
    let rejected = world.run(storage.sched_txn_command(prewrite, tracker()));
    assert_eq!(rejected.unwrap_err().to_string(), text("prewrite"));

    let raw = world.run(storage.raw_get(RawGetCommand::new(ctx(), b"r".to_vec(), tracker())));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_get"));
    let pair = (b"r".to_vec(), b"v".to_vec());
    let raw = world.run(storage.raw_put(ctx(), String::new(), pair, 0, tracker()));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_put"));
    let raw = world.run(storage.raw_scan(
        ctx(),
        String::new(),
        RawScanRequest {
            limit: 1,
            ..RawScanRequest::default()
        },
        tracker(),
    ));
    assert_eq!(raw.unwrap_err().to_string(), text("raw_scan"));
    assert_eq!(world.show(None), ["nothing"]);

    // Commands that clean up after a transaction always pass.
    let mut req = kvrpcpb::CommitRequest::default();
    req.set_context(ctx());
    req.set_start_version(10);
    req.set_commit_version(20);
    req.set_keys(vec![b"x".to_vec()].into());
    let commit = Commit::try_from(req).unwrap();
    let rejected = world.run(storage.sched_txn_command(commit, tracker()));
    assert!(matches!(
        rejected,
        Err(Error::Mvcc(mvcc::Error::TxnLockNotFound { .. }))
    ));
    let locks = storage.scan_lock(ctx(), ts, None, None, 0, tracker());
    assert!(world.run(locks).unwrap().is_empty());
}

#[test]
fn region_errors_come_through_as_they_are() {
    let world = World::new(1);
    let mut ctx = world.context();
    ctx.mut_peer().set_store_id(77);
    let command = RawGetCommand::new(ctx.clone(), b"k".to_vec(), tracker());
    let read = world.storage.raw_get(command);
    let Err(Error::Kv(kv::Error::Region(error))) = world.run(read) else {
        panic!("a region error");
    };
    assert_eq!(error.get_store_not_match().get_request_store_id(), 77);
    let pair = (b"k".to_vec(), b"v".to_vec());
    let write = world
        .storage
        .raw_put(ctx.clone(), String::new(), pair, 0, tracker());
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

fn mutation(op: Op, key: &[u8], value: &[u8]) -> kvrpcpb::Mutation {
    let mut mutation = kvrpcpb::Mutation::default();
    mutation.set_op(op);
    mutation.set_key(key.to_vec());
    mutation.set_value(value.to_vec());
    mutation
}

#[test]
fn values_that_a_lock_request_returns_are_bounded_in_bytes() {
    let world = narrow();
    let mut write = kvrpcpb::PrewriteRequest::default();
    write.set_context(world.context());
    write.set_start_version(10);
    write.set_primary_lock(b"k".to_vec());
    write.set_try_one_pc(true);
    write
        .mut_mutations()
        .push(mutation(Op::Put, b"k", &[b'v'; 4000]));
    let write = Prewrite::try_from(write).unwrap();
    world
        .run(world.storage.sched_txn_command(write, tracker()))
        .unwrap();
    // Each mention of the key takes a few bytes in the request, and 4,000 in the response.
    let ask = |times: usize| {
        let mut request = kvrpcpb::PessimisticLockRequest::default();
        request.set_context(world.context());
        request.set_start_version(20);
        request.set_for_update_ts(20);
        request.set_primary_lock(b"k".to_vec());
        request.set_return_values(true);
        request.set_mutations(vec![mutation(Op::PessimisticLock, b"k", b""); times].into());
        let request = AcquirePessimisticLock::try_from(request).unwrap();
        world.run(world.storage.sched_txn_command(request, tracker()))
    };
    assert_eq!(ask(3).unwrap_err().to_string(), TOO_MUCH);
    let locks = world.storage.scan_lock(
        world.context(),
        TimeStamp::new(30),
        None,
        None,
        0,
        tracker(),
    );
    assert!(world.run(locks).unwrap().is_empty());
    assert_eq!(ask(2).unwrap().keys.len(), 2);
    assert_eq!(world.storage.memory_quota().used(), 0);
}

#[test]
fn locks_in_responses_are_bounded_in_bytes() {
    let world = narrow();
    let prewrite = |start: u64, primary: &[u8], keys: &[&[u8]], secondaries: Vec<Vec<u8>>| {
        let mut request = kvrpcpb::PrewriteRequest::default();
        request.set_context(world.context());
        request.set_start_version(start);
        request.set_lock_ttl(3000);
        request.set_primary_lock(primary.to_vec());
        request.set_use_async_commit(true);
        request.set_secondaries(secondaries.into());
        let mutations = keys.iter().map(|key| mutation(Op::Put, key, b"v"));
        request.set_mutations(mutations.collect());
        let request = Prewrite::try_from(request).unwrap();
        let locked = world.storage.sched_txn_command(request, tracker());
        world.run(locked).unwrap().locks.len()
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
    let locks = world
        .storage
        .scan_lock(world.context(), ts, None, None, 0, tracker());
    assert_eq!(world.run(locks).unwrap_err().to_string(), TOO_MUCH);
    // Here each names a long primary.
    let primary = vec![b'p'; 3000];
    for keys in [[b"c", b"d"], [b"e", b"f"]] {
        let keys = keys.map(|key| &key[..]);
        assert_eq!(prewrite(12, &primary, &keys, Vec::new()), 0);
    }
    let mut check = kvrpcpb::CheckSecondaryLocksRequest::default();
    check.set_context(world.context());
    check.set_start_version(12);
    check.set_keys(b"cdef".iter().map(|key| vec![*key]).collect());
    let check = CheckSecondaryLocks::try_from(check).unwrap();
    let check = world.storage.sched_txn_command(check, tracker());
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
    let mut commit = kvrpcpb::CommitRequest::default();
    commit.set_context(world.context());
    commit.set_start_version(5000);
    commit.set_commit_version(5001);
    commit.set_commit_role(kvrpcpb::CommitRole::Secondary);
    commit.mut_keys().push(b"k".to_vec());
    let commit = Commit::try_from(commit).unwrap();
    let rejected = world.run(world.storage.sched_txn_command(commit, tracker()));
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
    let keys = |op| (0..10u8).map(move |n| mutation(op, &[n], b""));
    let is_too_large = |error: Error| {
        matches!(
            error,
            Error::WriteTooLarge {
                size: 10_010,
                limit: 10_000
            }
        )
    };
    let mut request = kvrpcpb::PrewriteRequest::default();
    request.set_context(world.context());
    request.set_start_version(10);
    request.set_primary_lock(primary.clone());
    request.set_try_one_pc(true);
    request.set_mutations(keys(Op::Put).collect());
    let request = Prewrite::try_from(request).unwrap();
    let rejected = world.storage.sched_txn_command(request, tracker());
    assert!(is_too_large(world.run(rejected).unwrap_err()));
    let mut request = kvrpcpb::FlushRequest::default();
    request.set_context(world.context());
    request.set_start_ts(10);
    request.set_generation(1);
    request.set_primary_key(primary.clone());
    request.set_mutations(keys(Op::Put).collect());
    let request = Flush::try_from(request).unwrap();
    let rejected = world.storage.sched_txn_command(request, tracker());
    assert!(is_too_large(world.run(rejected).unwrap_err()));
    let mut request = kvrpcpb::PessimisticLockRequest::default();
    request.set_context(world.context());
    request.set_start_version(10);
    request.set_for_update_ts(10);
    request.set_primary_lock(primary);
    request.set_mutations(keys(Op::PessimisticLock).collect());
    let request = AcquirePessimisticLock::try_from(request).unwrap();
    let rejected = world.storage.sched_txn_command(request, tracker());
    assert!(is_too_large(world.run(rejected).unwrap_err()));
}

#[test]
fn reads_are_bounded_in_bytes() {
    let world = narrow();
    for n in 0..3u8 {
        let pair = (vec![b'a' + n], vec![0; 4000]);
        let put = world
            .storage
            .raw_put(world.context(), String::new(), pair, 0, tracker());
        world.run(put).unwrap();
    }
    let scan = |limit| {
        let request = RawScanRequest {
            limit,
            ..RawScanRequest::default()
        };
        let scan = world
            .storage
            .raw_scan(world.context(), String::new(), request, tracker());
        world.run(scan)
    };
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
    let scan = RawScanRequest {
        limit: 10_240,
        ..RawScanRequest::default()
    };
    let scan = world
        .storage
        .raw_scan(world.context(), String::new(), scan, tracker());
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
