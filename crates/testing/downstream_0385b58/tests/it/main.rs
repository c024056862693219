//! A transaction on `storage` and `engine_mem`, written for the release `0385b58`.

use std::sync::Arc;

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use kv::{LocalEngine, LocalRegion};
use kvproto::kvrpcpb::{CommitRequest, Context, Mutation, Op, PrewriteRequest};
use lock_manager::NoDetector;
use runtime::Stepper;
use storage::{Commit, Error, Prewrite, Storage};
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

const KEY: &[u8] = b"key";
const VALUE: &[u8] = b"value";
const START_TS: u64 = 10;
const COMMIT_TS: u64 = 20;

fn open(
    stepper: &Stepper,
    region: LocalRegion,
) -> Storage<LocalEngine<MemEngine>, NoDetector, ApiV1> {
    let runtime = stepper.runtime();

    let limits = kv::Config {
        max_pending_bytes: 64 << 20,
        max_group_bytes: 1 << 20,
        max_write_bytes: 8 << 20,
    };
    let on_fatal = Arc::new(|reason: &str| panic!("the engine failed: {reason}"));
    let engine = LocalEngine::new(MemEngine::new(), region, &runtime, limits, on_fatal);

    let pool = |name: &str| yatp::Builder::new(name).threads(2).build_stepped(stepper);
    Storage::new(
        engine,
        NoDetector,
        ConcurrencyManager::new(TimeStamp::zero()),
        &runtime,
        pool("read"),
        pool("scheduler"),
        &storage::Config::default(),
    )
}

fn prewrite(ctx: &Context) -> Prewrite {
    let mut mutation = Mutation::default();
    mutation.set_op(Op::Put);
    mutation.set_key(KEY.to_vec());
    mutation.set_value(VALUE.to_vec());

    let mut request = PrewriteRequest::default();
    request.set_context(ctx.clone());
    request.set_start_version(START_TS);
    request.set_primary_lock(KEY.to_vec());
    request.set_lock_ttl(3000);
    request.mut_mutations().push(mutation);

    Prewrite::try_from(request).unwrap()
}

fn commit(ctx: &Context) -> Commit {
    let mut request = CommitRequest::default();
    request.set_context(ctx.clone());
    request.set_start_version(START_TS);
    request.set_commit_version(COMMIT_TS);
    request.mut_keys().push(KEY.to_vec());

    Commit::try_from(request).unwrap()
}

#[test]
fn write_is_locked_by_the_prewrite_and_visible_from_the_commit_ts() {
    let stepper = Stepper::new(1);
    let region = LocalRegion::all_keys(2, 1, 3);
    let ctx = region.context();
    let storage = open(&stepper, region);

    let tracker = TrackerHandle::default;
    let get = |ts: u64| {
        let read = storage.get(
            ctx.clone(),
            Key::from_raw(KEY),
            TimeStamp::new(ts),
            false,
            tracker(),
        );
        stepper
            .block_on(read)
            .map(|entry| entry.map(|entry| entry.value))
    };

    let prewritten = stepper.block_on(storage.sched_txn_command(prewrite(&ctx), tracker()));
    assert!(prewritten.unwrap().locks.is_empty());
    assert!(matches!(get(COMMIT_TS), Err(Error::Mvcc(error)) if error.is_key_locked()));

    let committed = stepper.block_on(storage.sched_txn_command(commit(&ctx), tracker()));
    committed.unwrap();

    assert_eq!(get(COMMIT_TS - 1).unwrap(), None);
    assert_eq!(get(COMMIT_TS).unwrap(), Some(VALUE.to_vec()));
}
