//! A temporarily full disk: no data is lost, reads continue, and writes resume once space is freed.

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

use crate::stores::{Disks, Network, start_with, with_peers};

struct Fixture {
    stepper: Stepper,
    region: LocalRegion,
    disks: Disks,
    engine: RaftEngine<MemEngine>,
}

fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

impl Fixture {
    /// Starts a store that applies batches of at least `apply_apart_bytes` asynchronously.
    fn new(apply_apart_bytes: usize) -> Fixture {
        let region = LocalRegion::all_keys(2, 1, 3);
        let disks = Disks::with(&region.region);
        let stepper = Stepper::new(0);
        let config = Config {
            apply_apart_bytes,
            ..Config::default()
        };
        let network = Arc::new(Network::default());
        let engine = start_with(config, &stepper, &network, 1, disks.clone());
        Fixture {
            stepper,
            region,
            disks,
            engine,
        }
    }

    fn put(&self, name: &str) -> Result<()> {
        let put = Modify::Put(Cf::Default, key(name), name.as_bytes().to_vec());
        self.write(WriteData::new(vec![put]))
    }

    fn write(&self, data: WriteData) -> Result<()> {
        let written = kv::write(&self.engine, self.region.context(), data);
        self.stepper.block_on(written)
    }

    fn get(&self, name: &str) -> Option<Value> {
        let view = SnapshotContext::new(self.region.context());
        let snapshot = self.stepper.block_on(self.engine.async_snapshot(view));
        snapshot.unwrap().get(Cf::Default, &key(name)).unwrap()
    }

    /// Returns a write of the key `k` that is based on a new snapshot.
    fn based_on_snapshot(&self) -> WriteData {
        let view = SnapshotContext::new(self.region.context());
        let snapshot = self.stepper.block_on(self.engine.async_snapshot(view));
        let mut data = WriteData::new(vec![Modify::Put(Cf::Default, key("k"), b"v".to_vec())]);
        data.term = snapshot.unwrap().term();
        data
    }

    fn check(&self, fill: impl Fn(&Disks, bool)) {
        self.put("before").unwrap();
        fill(&self.disks, true);
        let rejection = |name| match self.put(name) {
            Err(Error::Region(error)) => error,
            outcome => panic!("{outcome:?}"),
        };
        assert!(rejection("first").has_undetermined_result());
        assert!(
            rejection("second").has_disk_full(),
            "the write was not proposed"
        );
        // Longer than any lease.
        self.stepper.advance(Duration::from_secs(60));
        assert_eq!(self.get("before").unwrap(), b"before");
        assert_eq!(self.get("first"), None);
        let without_first = self.based_on_snapshot();
        fill(&self.disks, false);
        for _ in 0..30 {
            self.write(without_first.clone()).unwrap_err();
            self.stepper.advance(Duration::from_millis(100));
        }
        self.write(self.based_on_snapshot()).unwrap();
        self.put("after").unwrap();
        assert_eq!(self.get("after").unwrap(), b"after");
        // The write was committed, or at least appended to the log.
        assert_eq!(self.get("first").unwrap(), b"first");
        assert_eq!(self.get("second"), None);
    }
}

fn check(fill: impl Fn(&Disks, bool)) {
    for apply_apart_bytes in [usize::MAX, 1] {
        Fixture::new(apply_apart_bytes).check(&fill);
    }
}

#[test]
fn full_data_disk_stalls_writes_until_space_is_freed() {
    check(|disks, full| disks.engine.fill_disk(full));
}

/// After an undetermined result, the transaction layer would reject its keys until a restart.
#[test]
fn write_that_is_based_on_a_snapshot_waits_for_its_outcome() {
    let fixture = Fixture::new(usize::MAX);
    let (stepper, ctx) = (&fixture.stepper, fixture.region.context());
    let data = fixture.based_on_snapshot();
    fixture.disks.log.fill_disk(true);
    let engine = fixture.engine.clone();
    let written = async move { kv::write(&engine, ctx, data).await };
    let written = stepper.runtime().spawner.spawn(written);
    stepper.advance(Duration::from_secs(5));
    fixture.disks.log.fill_disk(false);
    stepper.block_on(written).unwrap().unwrap();
    assert_eq!(fixture.get("k").unwrap(), b"v");
}

/// Yields to other tasks without advancing the clock.
async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The store hits the full disk while further requests keep arriving.
#[test]
fn every_write_gets_a_response_while_disk_is_full() {
    let fixture = Fixture::new(1);
    fixture.put("before").unwrap();
    fixture.disks.engine.fill_disk(true);
    let runtime = fixture.stepper.runtime();
    let writes = (0..200).map(|index: u64| {
        let put = Modify::Put(Cf::Default, key("k"), index.to_be_bytes().to_vec());
        let (engine, ctx) = (fixture.engine.clone(), fixture.region.context());
        let timer = runtime.timer.clone();
        runtime.spawner.spawn(async move {
            for _ in 0..index {
                yield_now().await;
            }
            let written = kv::write(&engine, ctx, WriteData::new(vec![put]));
            timer.timeout(Duration::from_secs(30), written).await
        })
    });
    for result in fixture.stepper.block_on(join_all(writes)) {
        let result = result
            .unwrap()
            .expect("a write is blocked on the full disk");
        assert!(matches!(result, Err(Error::Region(_))), "{result:?}");
    }
    fixture.disks.engine.fill_disk(false);
    fixture.stepper.advance(Duration::from_secs(1));
    fixture.put("after").unwrap();
}

#[test]
fn full_log_disk_stalls_writes_until_space_is_freed() {
    check(|disks, full| disks.log.fill_disk(full));
}

#[test]
fn full_data_and_log_disks_stall_writes_until_space_is_freed() {
    check(|disks, full| {
        disks.log.fill_disk(full);
        disks.engine.fill_disk(full);
    });
}

#[test]
fn snapshot_that_fails_while_disk_is_full_is_resent() {
    let region = with_peers(LocalRegion::all_keys(2, 1, 11).region, &[(12, 2), (13, 3)]);
    let (stepper, network) = (Stepper::new(0), Arc::new(Network::default()));
    let start = |store_id| {
        let config = Config {
            log_max_entries: 100,
            ..Config::default()
        };
        let disks = Disks::with(&region);
        let engine = start_with(config, &stepper, &network, store_id, disks.clone());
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
    *network.stuck_snapshots.lock() = Some(Vec::new());
    let _lagging = start(3);
    let sent_soon = || {
        stepper.advance(Duration::from_secs(8));
        network.stuck_snapshots.lock().as_ref().unwrap().len()
    };
    assert_eq!(sent_soon(), 1);

    disks.log.fill_disk(true);
    assert!(!is_written());
    let inbox = network.stores.lock()[store_id].inbox.clone();
    inbox.snapshot_sent(2, 13, false);
    stepper.advance(Duration::from_secs(1));
    disks.log.fill_disk(false);
    assert_eq!(sent_soon(), 2);
}
