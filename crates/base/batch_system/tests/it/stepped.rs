//! Under a stepper: a seed determines the run, different seeds explore different runs, shutdown may
//! abort a round, and an idle system takes no steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use batch_system::{Config, Router, Turn};
use runtime::Stepper;

use crate::{Doer, doer, job, start};

/// Rounds in the order of their completion, turns in theirs, and the digest of the run.
type Run = (Vec<Vec<(u64, usize)>>, Vec<(u64, u32)>, u64);

fn run(seed: u64) -> Run {
    let stepper = Stepper::new(seed);
    let (router, _system, rounds) = start(&stepper.runtime(), Config::default());
    let turns = Arc::new(Mutex::new(vec![]));
    for id in 1..=4 {
        router.register(id, doer(id)).unwrap();
        for number in 0..3 {
            let (turns, next) = (turns.clone(), router.clone());
            let record = job(move || {
                turns.lock().unwrap().push((id, number));
                next.send(id % 4 + 1, job(|| ())).unwrap();
            });
            router.send(id, record).unwrap();
        }
    }
    stepper.run_until_stalled();
    assert_eq!(router.waiting(), 0);
    let rounds = rounds.lock().unwrap().clone();
    let turns = turns.lock().unwrap().clone();
    (rounds, turns, stepper.trace_hash())
}

#[test]
fn one_seed_is_one_run() {
    let runs: Vec<_> = (0..50).map(run).collect();
    for (seed, first) in (0..).zip(&runs) {
        assert_eq!(&run(seed), first);
        let messages: usize = first.0.iter().flatten().map(|(_, count)| count).sum();
        assert_eq!((messages, first.1.len()), (24, 12));
    }
    let orders: BTreeSet<_> = runs.iter().map(|(_, turns, _)| turns).collect();
    assert!(orders.len() > 40, "orders: {}", orders.len());
    let sizes: BTreeSet<_> = runs
        .iter()
        .flat_map(|(rounds, ..)| rounds)
        .map(Vec::len)
        .collect();
    assert_eq!(sizes, BTreeSet::from([1, 2, 3, 4]), "sizes of rounds");
}

/// Between the turn of a machine and the completion of its round another round is completed.
#[test]
fn rounds_overlap() {
    let overlaps = |seed| {
        let stepper = Stepper::new(seed);
        let (router, _system, rounds) = start(&stepper.runtime(), Config::default());
        // How many rounds were completed when a machine had its turn.
        let completed = Arc::new(Mutex::new(BTreeMap::new()));
        for id in 1..=4 {
            let (rounds, completed) = (rounds.clone(), completed.clone());
            let look = job(move || {
                let count = rounds.lock().unwrap().len();
                completed.lock().unwrap().insert(id, count);
            });
            router.register(id, doer(id)).unwrap();
            router.send(id, look).unwrap();
        }
        stepper.run_until_stalled();
        let (rounds, completed) = (rounds.lock().unwrap(), completed.lock().unwrap());
        let mut turns = (0..)
            .zip(&*rounds)
            .flat_map(|(number, round)| round.iter().map(move |(id, _)| (number, id)));
        turns.any(|(number, id)| completed[id] < number)
    };
    assert!((0..50).any(overlaps));
}

/// Steps until machine 1 had its turn, in a round that is not completed.
fn begin_round(stepper: &Stepper, router: &Router<Doer>) {
    let has_run = Arc::new(Mutex::new(false));
    let runs = has_run.clone();
    router.register(1, doer(1)).unwrap();
    router
        .send(1, job(move || *runs.lock().unwrap() = true))
        .unwrap();
    while !*has_run.lock().unwrap() {
        assert!(stepper.step());
    }
}

#[test]
fn shutdown_aborts_a_round() {
    for by_runtime in [false, true] {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let (router, system, rounds) = start(&runtime, Config::default());
        begin_round(&stepper, &router);
        if by_runtime {
            runtime.shutdown();
        } else {
            system.shutdown();
        }
        assert!(router.is_empty());
        stepper.run_until_stalled();
        assert!(rounds.lock().unwrap().is_empty());
    }
}

#[test]
fn a_panic_fails_the_run() {
    let stepper = Stepper::new(1);
    let (router, _system, _) = start(&stepper.runtime(), Config::default());
    router.register(3, doer(3)).unwrap();
    router.send(3, job(|| panic!("on purpose"))).unwrap();
    stepper.run_until_stalled();
    assert_eq!(stepper.take_panics(), ["batch: machine 3: on purpose"]);
}

#[test]
fn another_turn_needs_no_message() {
    let stepper = Stepper::new(1);
    let (router, _system, rounds) = start(&stepper.runtime(), Config::default());
    router.register(1, doer(1)).unwrap();
    router.send(1, Box::new(|| Turn::Again)).unwrap();
    stepper.run_until_stalled();
    assert_eq!(*rounds.lock().unwrap(), [[(1, 1)], [(1, 0)]]);
}

/// After its work a system takes no step, however long it exists: it has no timers and wakes no
/// task.
#[test]
fn an_idle_system_does_nothing() {
    let stepper = Stepper::new(1);
    let (router, _system, rounds) = start(&stepper.runtime(), Config::default());
    for id in 0..1000 {
        router.register(id, doer(id)).unwrap();
    }
    router.send(7, job(|| ())).unwrap();
    stepper.run_until_stalled();
    assert_eq!(rounds.lock().unwrap().len(), 1);
    let steps = stepper.steps();
    stepper.advance(Duration::from_secs(3600));
    assert_eq!(stepper.steps(), steps);
}
