//! A snapshot shows one point in time: every write that finished earlier, no partial write, and
//! nothing later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::{Cf, EngineIterator as _, IterOptions};
use futures::future::join_all;
use runtime::Stepper;

use super::{Subject, key, put, scan};
use crate::{Engine, LocalRegion, Modify, Snapshot, SnapshotContext, WriteData};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    snapshots_do_not_move(&Subject::new(make, 1));
    for seed in 0..30 {
        finished_writes_are_visible(&Subject::new(make, seed));
    }
}

fn snapshots_do_not_move<E: Engine>(subject: &Subject<E>) {
    let empty = subject.snapshot();
    for name in ["e", "g"] {
        subject.write(put(name, "old")).unwrap();
    }
    let between = subject.snapshot();
    let mut iter = between.iter(Cf::Default, IterOptions::default()).unwrap();
    assert!(iter.seek_to_first().unwrap());
    subject.write(put("e", "new")).unwrap();
    subject.write(put("f", "new")).unwrap();
    let deletion = Modify::Delete(Cf::Default, key("g"));
    subject.write(WriteData::new(vec![deletion])).unwrap();

    let all = |snapshot: &E::Snap| scan(snapshot, Cf::Default, IterOptions::default());
    assert_eq!(all(&empty), "");
    let copy = between.clone();
    drop(between);
    assert_eq!(all(&copy), "eg");
    let value = |name| copy.get(Cf::Default, &key(name)).unwrap();
    assert_eq!(value("e").as_deref(), Some(&b"old"[..]));
    assert_eq!(value("f"), None);
    assert_eq!(iter.value(), b"old");
    assert!(iter.next().unwrap());
    assert_eq!(iter.key(), key("g").as_encoded());
    assert_eq!(all(&subject.snapshot()), "ef");
}

const CLIENTS: usize = 4;
const ROUNDS: u64 = 8;

/// Returns the last number that a client wrote, which is stored in two column families.
fn number(snapshot: &impl Snapshot, client: usize) -> u64 {
    let key = key(&format!("e{client}"));
    let [left, right] = [Cf::Default, Cf::Write].map(|cf| {
        let value = snapshot.get(cf, &key).unwrap();
        value.map_or(0, |value| u64::from_be_bytes(value.try_into().unwrap()))
    });
    assert_eq!(left, right, "half of a write of client {client}");
    left
}

fn finished_writes_are_visible<E: Engine>(subject: &Subject<E>) {
    let finished: Arc<[AtomicU64; CLIENTS]> = Arc::default();
    let spawner = subject.stepper.runtime().spawner;
    let clients = (0..CLIENTS).map(|client| {
        let (engine, ctx, finished) = (subject.engine.clone(), subject.context(), finished.clone());
        spawner.spawn(async move {
            for round in 1..=ROUNDS {
                let key = key(&format!("e{client}"));
                let puts = [Cf::Default, Cf::Write]
                    .map(|cf| Modify::Put(cf, key.clone(), round.to_be_bytes().into()));
                let data = WriteData::new(puts.into());
                crate::write(&engine, ctx.clone(), data).await.unwrap();
                finished[client].store(round, Ordering::SeqCst);
                let before: Vec<_> = finished
                    .iter()
                    .map(|last| last.load(Ordering::SeqCst))
                    .collect();
                let view = SnapshotContext::new(ctx.clone());
                let snapshot = engine.async_snapshot(view).await.unwrap();
                for (client, before) in before.into_iter().enumerate() {
                    let seen = number(&snapshot, client);
                    assert!(
                        seen >= before,
                        "{seen} of client {client}, which has finished {before}"
                    );
                }
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    for ended in subject.stepper.block_on(join_all(clients)) {
        ended.unwrap();
    }
}
