//! The `max_ts` limit is refreshed from PD before any kind of request is rejected for exceeding it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use storage::{GetCommand, Result};
use txn_types::{Key, TimeStamp};

use crate::harness::{Call, Results, World, tracker};

/// Returns an empty store whose limit is 100, with a TSO at 1000, and the count of TSO requests.
fn world() -> (World, Arc<AtomicUsize>) {
    let world = World::new(1);
    let questions = Arc::new(AtomicUsize::new(0));
    let cm = world.storage.concurrency_manager();
    cm.set_max_ts_limit(TimeStamp::new(100));
    let source_calls = questions.clone();
    let spawner = world.stepper.runtime().spawner;
    cm.set_limit_source(Arc::new(move || {
        source_calls.fetch_add(1, Ordering::SeqCst);
        // In a task of its own, so not at once.
        let response = spawner.spawn(async { TimeStamp::new(1000) });
        response.map(|response| response.ok()).boxed()
    }));
    (world, questions)
}

/// Requests that raise `max_ts` to the timestamp in the place of `TS`.
const REQUESTS: &[&[&str]] = &[
    &["get key=a ts=TS"],
    &["batch-get keys=a ts=TS"],
    &["scan start=a ts=TS limit=1"],
    &["scan-lock max=TS"],
    &["prewrite start=TS primary=a", "insert a v"],
    &["prewrite start=TS primary=a async", "put a v"],
    &["flush start=TS primary=a generation=1", "insert a v"],
    &["buffer-batch-get start=TS keys=a"],
    &["acquire start=5 for-update=TS primary=a values", "a"],
    &["cleanup key=a start=TS"],
    &["secondary-locks keys=a start=TS"],
    &["status primary=a lock=5 caller=TS current=TS rollback-if-missing"],
    &["status primary=a lock=5 caller=max current=TS rollback-if-missing"],
    &["prepare-flashback start=TS version=5"],
];

fn ask(world: &World, request: &[&str], ts: &str) -> String {
    let line = request[0].replace("TS", ts);
    let below = request[1..].iter().map(|&line| line.to_owned()).collect();
    world.call(&Call::parse(&line, below)).join("\n")
}

#[test]
fn tso_jump_causes_no_rejection() {
    for request in REQUESTS {
        let (world, questions) = world();
        let response = ask(&world, request, "1000");
        assert!(!response.starts_with("error"), "{request:?}: {response}");
        assert_eq!(questions.load(Ordering::SeqCst), 1, "{request:?}");
        let again = ask(&world, request, "999");
        assert!(!again.contains("invalid max_ts"), "{request:?}: {again}");
        assert_eq!(questions.load(Ordering::SeqCst), 1, "{request:?}");
    }
}

#[test]
fn unallocated_timestamp_is_rejected_after_one_refresh() {
    for request in REQUESTS {
        let (world, questions) = world();
        let response = ask(&world, request, "1001");
        let raises = !request[0].contains(" async");
        let rejected = "error: invalid max_ts update: 1001 exceeds the limit 1000";
        assert_eq!(
            response.starts_with(rejected),
            raises,
            "{request:?}: {response}"
        );
        assert_eq!(questions.load(Ordering::SeqCst), 1, "{request:?}");
        assert!(world.storage.concurrency_manager().max_ts() <= TimeStamp::new(1000));
    }
}

#[test]
fn a_run_of_gets_asks_once() {
    let (world, questions) = world();
    let results = Results::with_capacity(usize::MAX);
    let get = |ts: u64| GetCommand::new(world.context(), Key::from_raw(b"a"), ts.into(), tracker());
    let gets = [50, 500, 1000, 5000, u64::MAX].map(get).into();
    world.storage.get_run(gets, results.consumer());
    world.stepper.run_until_stalled();
    let taken = results.0.lock();
    let succeeded: Vec<_> = taken.results.iter().map(Result::is_ok).collect();
    assert_eq!(succeeded, [true, true, true, false, true]);
    assert_eq!(questions.load(Ordering::SeqCst), 1);
}
