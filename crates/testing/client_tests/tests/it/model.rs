//! Random operations against a map, while regions split and merge and requests get lost.

use std::collections::BTreeMap;
use std::ops::Range;

use client::{Client, Pair, Pairs, Scan, TransactionOptions};
use futures::TryStreamExt as _;
use runtime::Rng;
use txn_types::Key;

use crate::world::{Delivery, World};

const SEEDS: Range<u64> = 0..30;

type Filter<'a> = &'a dyn Fn(&Vec<u8>) -> bool;
type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns one of about 350 keys, which are rich in prefixes of each other and in extreme bytes.
fn any_key(rng: &Rng) -> Vec<u8> {
    const BYTES: [u8; 4] = [0, 1, b'k', 0xff];

    let length = 1 + rng.below(4);
    (0..length).map(|_| BYTES[rng.below(4) as usize]).collect()
}

/// One value in five is empty.
fn any_value(rng: &Rng) -> Vec<u8> {
    vec![rng.u64() as u8; rng.below(5) as usize]
}

fn any_keys(rng: &Rng) -> Vec<Vec<u8>> {
    (0..rng.below(150)).map(|_| any_key(rng)).collect()
}

/// Returns a scan, and its result in `model`.
fn any_scan(rng: &Rng, model: &Model) -> (Scan, Vec<Pair>) {
    let start = any_key(rng);
    let end = any_key(rng);

    let shape = rng.below(6);
    let (mut scan, contains): (Scan, Filter<'_>) = match shape {
        0 => (Scan::from(..), &|_| true),
        1 => (Scan::from(&start..), &|key| *key >= start),
        2 => (Scan::from(..&end), &|key| *key < end),
        3 => (Scan::from(&start..&end), &|key| {
            (&start..&end).contains(&key)
        }),
        4 => (Scan::from(&start..=&end), &|key| {
            (&start..=&end).contains(&key)
        }),
        _ => (Scan::prefix(&start), &|key| key.starts_with(&start)),
    };

    let mut pairs: Vec<Pair> = model.clone().into_iter().collect();
    pairs.retain(|(key, _)| contains(key));

    if rng.chance(1, 2) {
        scan = scan.reverse();
        pairs.reverse();
    }
    if rng.chance(1, 3) {
        scan = scan.keys_only();
        pairs.iter_mut().for_each(|(_, value)| value.clear());
    }
    if rng.chance(1, 2) {
        let limit = rng.below(100) as usize;
        scan = scan.limit(limit);
        pairs.truncate(limit);
    }
    (scan, pairs)
}

fn subset(model: &Model, keys: &[Vec<u8>]) -> Model {
    let mut subset = model.clone();
    subset.retain(|key, _| keys.contains(key));
    subset
}

async fn collect(pairs: Pairs<'_>) -> Vec<Pair> {
    pairs.try_collect().await.unwrap()
}

/// Splits at a raw or a transactional key, or merges two regions.
fn change_regions(world: &World, rng: &Rng) {
    let regions = world.engine.regions();

    if regions.len() > 1 && rng.chance(1, 3) {
        let left = rng.below(regions.len() as u64 - 1) as usize;
        world
            .engine
            .merge(regions[left].get_id(), regions[left + 1].get_id());
        return;
    }

    world.split(match rng.chance(1, 2) {
        true => Key::from_raw(&any_key(rng)),
        false => Key::from_encoded(any_key(rng)),
    });
}

fn unreliable_client(world: &World, rng: Rng) -> Client {
    world.client_with(move |_| match rng.below(20) {
        0 => Delivery::NotSent,
        1 => Delivery::RequestLost,
        2 => Delivery::ResponseLost,
        _ => Delivery::Served,
    })
}

#[test]
fn transactions_read_their_own_writes_over_their_snapshot() {
    for seed in SEEDS {
        let world = World::new(seed, &[]);
        let rng = Rng::from_seed(seed);
        let client = unreliable_client(&world, rng.fork());

        let mut committed = Model::new();
        for _ in 0..6 {
            let ended = world.run(any_transaction(&world, &client, &rng, committed.clone()));
            committed = ended.unwrap_or(committed);

            let snapshot = world.run(client.snapshot()).unwrap();
            let stored = world.run(collect(snapshot.scan(..)));
            assert_eq!(Model::from_iter(stored), committed, "seed {seed}");
        }
    }
}

/// Returns the new state if the transaction has committed.
async fn any_transaction(
    world: &World,
    client: &Client,
    rng: &Rng,
    mut model: Model,
) -> Option<Model> {
    let options = match rng.below(4) {
        0 => TransactionOptions::pessimistic(),
        1 => TransactionOptions::optimistic().without_async_commit(),
        _ => TransactionOptions::optimistic(),
    };
    let mut transaction = client.begin_with(options).await.unwrap();

    for _ in 0..rng.below(30) {
        let key = any_key(rng);

        match rng.below(9) {
            0 => {
                for key in any_keys(rng) {
                    let value = any_value(rng);
                    transaction.put(&key, value.clone()).await.unwrap();
                    model.insert(key, value);
                }
            }
            1 => {
                for key in any_keys(rng).into_iter().take(40) {
                    transaction.delete(&key).await.unwrap();
                    model.remove(&key);
                }
            }
            2 => assert_eq!(
                transaction.get(&key).await.unwrap().as_ref(),
                model.get(&key)
            ),
            3 => {
                let value = transaction.get_for_update(&key).await.unwrap();
                assert_eq!(value.as_ref(), model.get(&key));
            }
            4 => {
                let keys = any_keys(rng);
                assert_eq!(
                    transaction.batch_get(&keys).await.unwrap(),
                    subset(&model, &keys)
                );
            }
            5 => transaction.lock(any_keys(rng)).await.unwrap(),
            6 => change_regions(world, rng),
            _ => {
                let (scan, expected) = any_scan(rng, &model);
                assert_eq!(
                    collect(transaction.scan(scan.clone())).await,
                    expected,
                    "{scan:?}"
                );
            }
        }
    }

    if rng.chance(1, 5) {
        transaction.rollback().await.unwrap();
        return None;
    }
    transaction.commit().await.unwrap();
    Some(model)
}

#[test]
fn raw_keys_behave_like_a_map() {
    for seed in SEEDS {
        let world = World::new(seed, &[]);
        let rng = Rng::from_seed(seed);
        let client = unreliable_client(&world, rng.fork());

        let mut model = Model::new();
        for _ in 0..60 {
            world.run(any_raw_operation(&world, &client, &rng, &mut model));
        }
    }
}

async fn any_raw_operation(world: &World, client: &Client, rng: &Rng, model: &mut Model) {
    let raw = client.raw().with_repeated_writes();
    let key = any_key(rng);

    match rng.below(11) {
        0 => {
            let value = any_value(rng);
            raw.put(&key, value.clone()).await.unwrap();
            model.insert(key, value);
        }
        1 | 2 => {
            let pairs = any_keys(rng).into_iter().map(|key| (key, any_value(rng)));
            let pairs: Vec<Pair> = pairs.collect();
            raw.batch_put(pairs.clone()).await.unwrap();
            model.extend(pairs);
        }
        3 => {
            let keys = any_keys(rng);
            raw.batch_delete(&keys).await.unwrap();
            model.retain(|key, _| !keys.contains(key));
        }
        4 => {
            let end = any_key(rng);
            raw.delete_range(&key..&end).await.unwrap();
            model.retain(|other, _| !(&key..&end).contains(&other));
        }
        5 => assert_eq!(raw.get(&key).await.unwrap().as_ref(), model.get(&key)),
        6 => {
            let keys = any_keys(rng);
            assert_eq!(raw.batch_get(&keys).await.unwrap(), subset(model, &keys));
        }
        7 => {
            let checksum = raw.checksum(&key..).await.unwrap();
            assert_eq!(checksum.pairs, model.range(key..).count() as u64);
        }
        8 => change_regions(world, rng),
        _ => {
            let (scan, expected) = any_scan(rng, model);
            assert_eq!(collect(raw.scan(scan.clone())).await, expected, "{scan:?}");
        }
    }
}

#[test]
fn keyspace_hides_its_neighbours_in_the_same_region() {
    let world = World::with_keyspaces(1);
    let keys = [&b""[..], b"k", b"\xff\xff"];

    // The successor of the prefix of keyspace 255 needs a carry.
    for keyspace_id in [254, 255, 256] {
        let client = world.client_in(keyspace_id);
        let mut transaction = world.run(client.begin()).unwrap();
        for key in keys {
            world
                .run(transaction.put(key, keyspace_id.to_string()))
                .unwrap();
        }
        world.run(transaction.commit()).unwrap();
    }

    let snapshot = world.run(world.client_in(255).snapshot()).unwrap();
    let mut expected = keys.map(|key| (key.to_vec(), b"255".to_vec()));
    assert_eq!(world.run(collect(snapshot.scan(..))), expected);

    expected.reverse();
    assert_eq!(
        world.run(collect(snapshot.scan(Scan::from(..).reverse()))),
        expected
    );
}
