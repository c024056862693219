//! Crashes at any moment: acknowledged writes survive, and every other write is atomic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::Cf;
use runtime::Stepper;

use super::{Subject, key, put};
use crate::{Engine, LocalRegion, Modify, Snapshot, WriteData};

const CLIENTS: usize = 4;
const WRITES: u64 = 10;

fn name(client: usize, n: u64) -> String {
    format!("e{client}-{n}")
}

pub(super) fn run<E: Engine>(
    make: &impl Fn(&Stepper, &LocalRegion) -> E,
    crash: &impl Fn(&Stepper, E) -> E,
    seed: u64,
) {
    let subject = Subject::new(make, seed);
    let acknowledged: Arc<[AtomicU64; CLIENTS]> = Arc::default();
    let runtime = subject.stepper.runtime();
    for client in 0..CLIENTS {
        let (engine, ctx) = (subject.engine.clone(), subject.context());
        let acknowledged = acknowledged.clone();
        drop(runtime.spawner.spawn(async move {
            for n in 0..WRITES {
                let puts = [Cf::Default, Cf::Write]
                    .map(|cf| Modify::Put(cf, key(&name(client, n)), b"v".into()));
                let data = WriteData::new(puts.into());
                crate::write(&engine, ctx.clone(), data).await.unwrap();
                acknowledged[client].fetch_add(1, Ordering::SeqCst);
            }
        }));
    }
    let steps = runtime.rng.below(CLIENTS as u64 * WRITES * 2);
    let _stalled = (0..steps).find(|_| !subject.stepper.step());

    let stepper = Stepper::new(seed);
    let survivor = Subject {
        engine: crash(&stepper, subject.engine),
        stepper,
        region: subject.region,
    };
    survivor.wait_for_leader(&survivor.context());
    let snapshot = survivor.snapshot();
    for client in 0..CLIENTS {
        let acknowledged = acknowledged[client].load(Ordering::SeqCst);
        let mut is_behind_a_gap = false;
        for n in 0..WRITES {
            let key = key(&name(client, n));
            let [data, write] =
                [Cf::Default, Cf::Write].map(|cf| snapshot.get(cf, &key).unwrap().is_some());
            let what = format!("seed {seed}, write {n} of client {client}");
            assert_eq!(data, write, "{what} is half there");
            assert!(
                data || n >= acknowledged,
                "{what} was acknowledged and is lost"
            );
            assert!(
                !(data && is_behind_a_gap),
                "{what} is there without its predecessor"
            );
            is_behind_a_gap |= !data;
        }
    }
    survivor.write(put("e", "after")).unwrap();
}
