//! Runs of gets: each get behaves like a single get, whatever else is in its run.

use kvproto_core::kvrpcpb;
use proptest::prelude::*;
use storage::{GetCommand, RawGetCommand};
use txn_types::{Key, TimeStamp};

use crate::harness::{Results, World, tracker};

fn raw_get(world: &World, key: &[u8]) -> RawGetCommand {
    RawGetCommand::new(world.context(), key.to_vec(), tracker())
}

fn get(world: &World, key: &[u8], ts: u64) -> GetCommand {
    GetCommand::new(world.context(), Key::from_raw(key), ts.into(), tracker())
}

#[test]
fn all_gets_of_a_run_raise_max_ts_before_the_first_is_read() {
    let world = World::new(1);
    let results = Results::with_capacity(0);
    let gets = vec![
        get(&world, b"a", 50),
        get(&world, b"b", 70),
        get(&world, b"c", 60),
    ];
    world.storage.get_run(gets, results.consumer());
    world.stepper.run_until_stalled();
    let max_ts = world.storage.concurrency_manager().max_ts();
    assert_eq!(max_ts, TimeStamp::from(70));
    assert!(results.0.lock().results.is_empty());
}

#[test]
fn while_a_run_waits_it_holds_no_snapshot() {
    let world = World::new(1);
    world.put_raw(b"k", b"old");
    let results = Results::with_capacity(1);
    let gets = vec![raw_get(&world, b"k"), raw_get(&world, b"k")];
    world.storage.raw_get_run(gets, results.consumer());
    world.stepper.run_until_stalled();
    world.put_raw(b"k", b"new");
    results.change(|taken| taken.capacity = 2);
    world.stepper.run_until_stalled();
    let taken = results.0.lock();
    let values: Vec<_> = taken
        .results
        .iter()
        .map(|result| result.as_ref().unwrap())
        .collect();
    assert_eq!(values, [&Some(b"old".to_vec()), &Some(b"new".to_vec())]);
    assert!(taken.dropped);
}

#[test]
fn run_stops_when_its_consumer_is_gone() {
    let world = World::new(1);
    let results = Results::with_capacity(1);
    let gets = (0..5).map(|_| raw_get(&world, b"k")).collect();
    world.storage.raw_get_run(gets, results.consumer());
    world.stepper.run_until_stalled();
    assert!(!results.0.lock().dropped);
    results.change(|taken| taken.gone = true);
    world.stepper.run_until_stalled();
    let taken = results.0.lock();
    assert!(taken.dropped);
    assert_eq!(taken.results.len(), 1);
    assert_eq!(world.storage.memory_quota().used(), 0);
}

/// A defect to inject into a get.
#[derive(Clone, Copy, Debug)]
enum Flaw {
    None,
    Region,
    Epoch,
    EmptyKey,
    LongKey,
    Cf,
}

fn spoil(ctx: &mut kvrpcpb::Context, key: &mut Vec<u8>, cf: &mut String, flaw: Flaw) {
    match flaw {
        Flaw::None => {}
        Flaw::Region => ctx.set_region_id(99),
        Flaw::Epoch => ctx.mut_region_epoch().set_version(99),
        Flaw::EmptyKey => key.clear(),
        Flaw::LongKey => *key = vec![b'k'; 9 << 10],
        Flaw::Cf => *cf = "nowhere".to_owned(),
    }
}

fn flaws() -> impl Strategy<Value = Flaw> {
    prop_oneof![
        6 => Just(Flaw::None),
        1 => Just(Flaw::Region),
        1 => Just(Flaw::Epoch),
        1 => Just(Flaw::EmptyKey),
        1 => Just(Flaw::LongKey),
        1 => Just(Flaw::Cf),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn get_in_a_run_has_the_result_of_a_single_get(
        picks in proptest::collection::vec((0u8..6, flaws()), 1..40)
    ) {
        let world = World::new(1);
        for key in [0u8, 2, 4] {
            world.put_raw(&[b'k', key], &[b'v', key]);
        }
        let gets: Vec<RawGetCommand> = picks
            .iter()
            .map(|(key, flaw)| {
                let mut get = raw_get(&world, &[b'k', *key]);
                spoil(&mut get.ctx, &mut get.key, &mut get.cf, *flaw);
                get
            })
            .collect();
        let results = Results::with_capacity(usize::MAX);
        world.storage.raw_get_run(gets.clone(), results.consumer());
        world.stepper.run_until_stalled();
        let taken = results.0.lock();
        prop_assert_eq!(taken.results.len(), gets.len());
        for (get, result) in gets.into_iter().zip(&taken.results) {
            let alone = world.run(world.storage.raw_get(get));
            prop_assert_eq!(format!("{alone:?}"), format!("{result:?}"));
        }
    }
}
