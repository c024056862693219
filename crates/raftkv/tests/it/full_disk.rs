//! A disk that is full for a while: nothing is lost, reads go on, and writes too as soon as there is room.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::future::join_all;
use kv::{
    Engine as _, Error, LocalRegion, Modify, Result, Snapshot as _, SnapshotContext, WriteData,
};
use raftkv::RaftEngine;
use raftstore::Config;
use runtime::Stepper;
use txn_types::{Key, Value};

use crate::stores::{Disks, Wire, start_with};

struct Subject {
    stepper: Stepper,
    region: LocalRegion,
    disks: Disks,
    engine: RaftEngine<MemEngine>,
}

fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

impl Subject {
    /// Regions that have decided so much at once let others apply it.
    fn new(apply_apart_bytes: usize) -> Subject {
        let region = LocalRegion::all_keys(2, 1, 3);
        let disks = Disks::with(&region.region);
        let stepper = Stepper::new(0);
        let config = Config {
            apply_apart_bytes,
            ..Config::default()
        };
        let wire = Arc::new(Wire::default());
        let engine = start_with(config, &stepper, &wire, 1, disks.clone());
        Subject {
            stepper,
            region,
            disks,
            engine,
        }
    }

    fn put(&self, name: &str) -> Result<()> {
        let put = Modify::Put(Cf::Default, key(name), name.as_bytes().to_vec());
        let data = WriteData::new(vec![put]);
        let written = kv::write(&self.engine, self.region.context(), data);
        self.stepper.block_on(written)
    }

    fn get(&self, name: &str) -> Option<Value> {
        let view = SnapshotContext::new(self.region.context());
        let snapshot = self.stepper.block_on(self.engine.async_snapshot(view));
        snapshot.unwrap().get(Cf::Default, &key(name)).unwrap()
    }

    fn check(&self, fill: impl Fn(&Disks, bool)) {
        self.put("before").unwrap();
        fill(&self.disks, true);
        let refusal = |name| match self.put(name) {
            Err(Error::Region(error)) => error,
            outcome => panic!("{outcome:?}"),
        };
        assert!(refusal("first").has_undetermined_result());
        assert!(refusal("second").has_disk_full(), "it has not begun");
        // Longer than any lease.
        self.stepper.advance(Duration::from_secs(60));
        assert_eq!(self.get("before").unwrap(), b"before");
        assert_eq!(self.get("first"), None);
        fill(&self.disks, false);
        self.stepper.advance(Duration::from_secs(1));
        self.put("after").unwrap();
        assert_eq!(self.get("after").unwrap(), b"after");
        // It was decided, or in the log at least.
        assert_eq!(self.get("first").unwrap(), b"first");
        assert_eq!(self.get("second"), None);
    }
}

fn check(fill: impl Fn(&Disks, bool)) {
    for apply_apart_bytes in [usize::MAX, 1] {
        Subject::new(apply_apart_bytes).check(&fill);
    }
}

#[test]
fn no_room_for_data() {
    check(|disks, full| disks.engine.fill_disk(full));
}

/// Lets others go on, and no time pass.
async fn give_way() {
    let mut has_given_way = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_given_way, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The store hears that there is no room while others ask for something.
#[test]
fn everybody_is_answered_while_there_is_no_room() {
    let subject = Subject::new(1);
    subject.put("before").unwrap();
    subject.disks.engine.fill_disk(true);
    let runtime = subject.stepper.runtime();
    let writes = (0..200).map(|place: u64| {
        let put = Modify::Put(Cf::Default, key("k"), place.to_be_bytes().to_vec());
        let (engine, ctx) = (subject.engine.clone(), subject.region.context());
        let timer = runtime.timer.clone();
        runtime.spawner.spawn(async move {
            for _ in 0..place {
                give_way().await;
            }
            let written = kv::write(&engine, ctx, WriteData::new(vec![put]));
            timer.timeout(Duration::from_secs(30), written).await
        })
    });
    for answer in subject.stepper.block_on(join_all(writes)) {
        let answer = answer.unwrap().expect("somebody waits for room");
        assert!(matches!(answer, Err(Error::Region(_))), "{answer:?}");
    }
    subject.disks.engine.fill_disk(false);
    subject.stepper.advance(Duration::from_secs(1));
    subject.put("after").unwrap();
}

#[test]
fn no_room_for_the_log() {
    check(|disks, full| disks.log.fill_disk(full));
}

#[test]
fn no_room_at_all() {
    check(|disks, full| {
        disks.log.fill_disk(full);
        disks.engine.fill_disk(full);
    });
}

#[test]
fn a_snapshot_that_fails_while_there_is_no_room_is_sent_again() {
    let mut region = LocalRegion::all_keys(2, 1, 11).region;
    for store_id in [2, 3] {
        let peer = LocalRegion::all_keys(2, store_id, 10 + store_id).peer;
        region.mut_peers().push(peer);
    }
    let (stepper, wire) = (Stepper::new(0), Arc::new(Wire::default()));
    let start = |store_id| {
        let config = Config {
            log_max_entries: 100,
            ..Config::default()
        };
        let disks = Disks::with(&region);
        let engine = start_with(config, &stepper, &wire, store_id, disks.clone());
        (store_id, disks, engine)
    };
    let stores = [1, 2].map(start);
    stepper.advance(Duration::from_secs(60));
    let leader = stores.iter().find(|it| it.2.leading(2).is_some());
    let (store_id, disks, engine) = leader.unwrap();
    let is_written = || {
        let data = WriteData::new(vec![Modify::Put(Cf::Default, key("k"), b"v".to_vec())]);
        let written = kv::write(engine, engine.leading(2).unwrap().ctx, data);
        let timer = stepper.runtime().timer;
        let written = stepper.block_on(timer.timeout(Duration::from_secs(1), written));
        matches!(written, Ok(Ok(())))
    };
    assert!((0..300).all(|_| is_written()));
    stepper.advance(Duration::from_secs(20));
    *wire.stuck_snapshots.lock() = Some(Vec::new());
    let _behind = start(3);
    let sent_soon = || {
        stepper.advance(Duration::from_secs(8));
        wire.stuck_snapshots.lock().as_ref().unwrap().len()
    };
    assert_eq!(sent_soon(), 1);

    disks.log.fill_disk(true);
    assert!(!is_written());
    let inbox = wire.stores.lock()[store_id].inbox.clone();
    inbox.snapshot_sent(2, 13, false);
    stepper.advance(Duration::from_secs(1));
    disks.log.fill_disk(false);
    assert_eq!(sent_soon(), 2);
}
