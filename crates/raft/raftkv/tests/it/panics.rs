//! A program that embeds the engine learns of a panic on the Raft thread through `on_fatal`.

use std::sync::Arc;
use std::time::Duration;

use kv::LocalRegion;
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use raftkv::{RaftEngine, Transport};
use raftstore::{Config, SnapshotFiles};
use runtime::Stepper;

use crate::stores::{Disks, parameters, with_peers};

struct Panicking;

impl Transport for Panicking {
    fn send(&self, messages: Vec<RaftMessage>) {
        assert!(messages.is_empty(), "injected panic");
    }

    fn send_snapshot(&self, _: RaftMessage, _: SnapshotFiles) {}
}

#[test]
fn panic_on_the_raft_thread_is_fatal() {
    let region = with_peers(LocalRegion::all_keys(2, 1, 3).region, &[(4, 9)]);
    let stepper = Stepper::new(0);
    let disks = Disks::with(&region);
    let mut start = parameters(
        Config::default(),
        &stepper,
        &Arc::default(),
        1,
        disks.clone(),
    );
    let reasons = Arc::new(Mutex::new(Vec::new()));
    let reported = reasons.clone();
    start.on_fatal = Arc::new(move |reason: &str| reported.lock().push(reason.to_owned()));
    start.transport = Arc::new(Panicking);
    let _engine = RaftEngine::start(start, &stepper.runtime()).unwrap();

    // The replica campaigns after its election timeout.
    let waiting = stepper.runtime().timer.sleep(Duration::from_secs(60));
    runtime::catch_expected_panic(|| stepper.block_on(waiting)).unwrap_err();
    assert_eq!(
        *reasons.lock(),
        ["thread raftstore panicked: injected panic"]
    );
}
