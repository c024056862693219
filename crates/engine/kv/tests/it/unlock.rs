//! Releasing in-memory locks needs a write only if a lock was persisted.

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::StreamExt as _;
use kv::{Config, Engine, Modify, Snapshot as _, SnapshotContext, Subscribed, WriteData};
use runtime::Stepper;

use crate::fixture::{key, memory_lock, region, start};

fn unlock(names: &[&str]) -> WriteData {
    let delete = |name: &&str| Modify::Delete(Cf::Lock, key(name));
    WriteData::new(names.iter().map(delete).collect())
}

#[test]
fn a_lock_that_was_never_written_goes_without_a_write() {
    let stepper = Stepper::new(1);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    let table = fixture.local.memory_locks().clone();
    let view = SnapshotContext::new(region().context());
    let snapshot = stepper
        .block_on(fixture.local.async_snapshot(view))
        .unwrap();
    let lock = |name| snapshot.memory_locks().unwrap().insert(&memory_lock(name));
    let writes = |names: &[&str]| {
        let before = fixture.local.stats().writes;
        stepper.block_on(fixture.write(unlock(names))).unwrap();
        fixture.local.stats().writes - before
    };
    assert!(lock("a") && lock("b"));
    assert_eq!(writes(&["a", "b"]), 0);
    assert!(table.is_empty());

    // One of the locks is persisted, so both are removed by one write.
    let put = Modify::Put(Cf::Lock, key("b"), b"written".to_vec());
    stepper
        .block_on(fixture.write(WriteData::new(vec![put])))
        .unwrap();
    assert!(lock("a") && lock("b"));
    assert_eq!(writes(&["a", "b"]), 1);
    assert!(table.is_empty());
    assert_eq!(stepper.block_on(fixture.get(Cf::Lock, "b")), None);

    // One of the keys has no lock in the table.
    assert!(lock("a"));
    assert_eq!(writes(&["a", "c"]), 1);

    // Locks that were returned for a transfer will be written by the proposer.
    assert!(lock("a"));
    assert_eq!(table.begin_transfer().len(), 1);
    assert_eq!(writes(&["a"]), 1);
}

#[test]
fn subscriber_receives_each_event() {
    let stepper = Stepper::new(2);
    let fixture = start(MemEngine::new(), &stepper.runtime(), Config::default());
    let view = SnapshotContext::new(region().context());
    let snapshot = stepper
        .block_on(fixture.local.async_snapshot(view))
        .unwrap();
    assert!(snapshot.memory_locks().unwrap().insert(&memory_lock("a")));
    let all = Subscribed {
        proposed: true,
        committed: true,
    };
    let events = fixture.start_write(unlock(&["a"]), all);
    let received: Vec<_> = stepper.block_on(events.map(|event| format!("{event:?}")).collect());
    assert_eq!(received, ["Proposed", "Committed", "Finished(Ok(()))"]);
}
