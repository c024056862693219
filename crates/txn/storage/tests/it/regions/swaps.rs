//! Compare-and-swaps by many clients, while regions lose their leaders, stall, and lose responses.
//!
//! Every swap writes a unique value, so the history of a key can be traced back from its final
//! value, and every acknowledged swap must be in it. A swap that was processed on data that a lost
//! write later changed would not be.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use region_engine::Behaviour;
use runtime::Rng;

use super::*;

const SEEDS: u64 = 40;
const CLIENTS: u64 = 6;
const SWAPS: u64 = 25;
const KEYS: u64 = 12;

/// The value before a swap, and whether its success was acknowledged.
type Swap = (Option<Vec<u8>>, bool);

/// The results of all swaps.
#[derive(Default)]
struct Seen {
    /// By key and new value.
    swaps: BTreeMap<(u64, Vec<u8>), Swap>,
    undetermined: usize,
    rejected: usize,
}

fn region_of(key: u64) -> u64 {
    [NEAR, FAR][(key % 2) as usize]
}

async fn client(store: &Store, rng: &Rng, seen: &RefCell<Seen>, client: u64) {
    let timer = store.stepper.runtime().timer;
    let mut known: BTreeMap<u64, Option<Vec<u8>>> = BTreeMap::new();
    for number in 0..SWAPS {
        timer.sleep(Duration::from_millis(rng.below(5))).await;
        let key = rng.below(KEYS);
        let expected = known.get(&key).cloned().flatten();
        let value = format!("{client}.{number}").into_bytes();
        let mut ctx = Store::<ApiV1>::context(region_of(key));
        ctx.set_max_execution_duration_ms(50);
        let swap = store.swap_from(ctx, &key.to_be_bytes(), expected.as_deref(), &value);
        let response = swap.await;
        let mut seen = seen.borrow_mut();
        match response {
            Ok(CasResult { succeed: true, .. }) => {
                known.insert(key, Some(value.clone()));
                seen.swaps.insert((key, value), (expected, true));
            }
            Ok(CasResult { previous, .. }) => {
                known.insert(key, previous);
            }
            Err(Error::DeadlineExceeded) => seen.rejected += 1,
            rejected if region_error_of(&rejected).has_undetermined_result() => {
                seen.undetermined += 1;
                seen.swaps.insert((key, value), (expected, false));
            }
            rejected => {
                let error = region_error(rejected);
                assert!(
                    error.has_not_leader()
                        || error.has_stale_command()
                        || error.has_server_is_busy(),
                    "{error:?}"
                );
                seen.rejected += 1;
            }
        }
    }
}

fn region_error_of<T>(response: &storage::Result<T>) -> errorpb::Error {
    let error = match response {
        Err(Error::Kv(error)) => error.region_error().cloned(),
        _ => None,
    };
    error.unwrap_or_default()
}

/// Injects a fault into one region after the other, and clears it.
async fn inject_faults(store: &Store, rng: &Rng) {
    let timer = store.stepper.runtime().timer;
    for _ in 0..12 {
        let region = region_of(rng.below(2));
        let regions = &store.regions;

        let mut is_deposed = false;
        match rng.below(4) {
            0 => {
                // A write that is applied late endangers the swaps after it.
                let loss = if rng.chance(1, 3) {
                    Loss::Gone
                } else {
                    Loss::Late
                };
                let writes = Writes::Lost(rng.below(3) as usize, loss);
                regions.change(region, |now| now.writes = writes);
            }
            1 => regions.change(region, |now| now.writes = Writes::Stuck),
            2 => regions.change(region, |now| now.snapshots_wait = true),
            _ => {
                regions.depose(region, None);
                is_deposed = true;
            }
        }
        timer.sleep(Duration::from_millis(rng.below(10))).await;

        // The leader may also have changed during the other faults.
        if is_deposed || rng.chance(1, 3) {
            regions.elect(region);
        }
        regions.change(region, |now| *now = Behaviour::default());
        timer.sleep(Duration::from_millis(rng.below(10))).await;
    }
}

#[test]
fn every_acknowledged_swap_is_part_of_one_history() {
    let mut ends = [0; 3];
    for seed in 0..SEEDS {
        let store = Store::new(seed);
        let (rng, seen) = (Rng::from_seed(seed), RefCell::default());
        let clients = join_all((0..CLIENTS).map(|id| client(&store, &rng, &seen, id)));
        store.run(join(clients, inject_faults(&store, &rng)));
        store.stepper.run_until_stalled();
        let seen = seen.into_inner();
        for key in 0..KEYS {
            let ctx = Store::<ApiV1>::context(region_of(key));
            let read = store.storage.get_raw(ctx, &key.to_be_bytes());
            let mut value = store.run(read).unwrap();
            let mut on_the_way = 0;
            while let Some(at) = value {
                let (before, acknowledged) = seen.swaps[&(key, at)].clone();
                on_the_way += usize::from(acknowledged);
                value = before;
            }
            let of_key = seen.swaps.iter().filter(|((of, _), _)| *of == key);
            let acknowledged = of_key.filter(|(_, (_, acknowledged))| *acknowledged);
            assert_eq!(acknowledged.count(), on_the_way, "seed {seed}, key {key}");
            ends[0] += on_the_way;
        }
        ends[1] += seen.undetermined;
        ends[2] += seen.rejected;
    }
    assert!(ends.iter().all(|times| *times > 50), "{ends:?}");
}
