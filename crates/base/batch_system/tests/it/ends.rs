//! How machines and systems end: finished, closed, broken by a panic, shut down.

use std::{
    iter,
    sync::{Arc, Mutex, OnceLock, mpsc},
    thread,
};

use batch_system::{BatchSystem, Config, Panicked, RegisterError, Router, SendError, Turn};
use futures::executor::block_on;
use runtime::{Runtime, Stepper};
use test_case::test_case;

use crate::{Doer, Job, TIMEOUT, block_thread, doer, job, start};

fn one_thread() -> Config {
    Config {
        threads: 1,
        ..Config::default()
    }
}

fn is_gone(router: &Router<Doer>, id: u64) -> bool {
    matches!(router.send(id, job(|| ())), Err(SendError::NoMachine(_)))
}

/// Waits until `id` is free, and takes it.
fn register_when_free(router: &Router<Doer>, id: u64) {
    let mut machine = doer(id);
    while let Err(RegisterError::Taken(rejected)) = router.register(id, machine) {
        machine = rejected;
        thread::yield_now();
    }
}

#[test]
fn a_finished_machine_is_dropped_and_its_id_is_free() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, _system, _) = start(&runtime, Config::default());
    let (drops, dropped) = mpsc::channel();
    router.register(1, Doer(1, Some(drops))).unwrap();
    router.send(1, Box::new(|| Turn::Finished)).unwrap();
    assert_eq!(dropped.recv_timeout(TIMEOUT), Ok(1));
    register_when_free(&router, 1);
    router.send(1, job(|| ())).unwrap();
}

#[test]
fn close_drops_at_once_or_after_the_round() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, _system, rounds) = start(&runtime, one_thread());
    let (drops, dropped) = mpsc::channel();
    for id in 1..=2 {
        router.register(id, Doer(id, Some(drops.clone()))).unwrap();
    }
    let release = block_thread(&router);
    let undelivered = Arc::new(());
    let held = undelivered.clone();
    router.send(1, job(move || drop(held))).unwrap();
    // One that waits, one that is idle, one in its turn.
    assert!(router.close(1) && router.close(2) && router.close(0));
    assert_eq!(dropped.try_iter().collect::<Vec<_>>(), [1, 2]);
    assert_eq!(Arc::strong_count(&undelivered), 1);
    assert!((0..3).all(|id| is_gone(&router, id)));
    assert!(!router.close(0), "closed before");
    assert_eq!(router.ids(), [0], "taken until it is dropped");
    release.send(()).unwrap();
    register_when_free(&router, 0);
    assert_eq!(
        *rounds.lock().unwrap(),
        [[(0, 1)]],
        "its round was completed"
    );
}

#[test]
fn a_panic_breaks_its_round_and_no_other() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (reported, is_reported) = mpsc::channel();
    let reported = Mutex::new(reported);
    let (drops, dropped) = mpsc::channel();
    let dropped = Arc::new(Mutex::new(dropped));
    let seen = dropped.clone();
    let config = Config {
        on_panic: Some(Arc::new(move |panicked: &Panicked| {
            let nothing_yet = seen.lock().unwrap().try_recv().is_err();
            let reported = reported.lock().unwrap();
            reported.send((panicked.clone(), nothing_yet)).unwrap();
        })),
        ..one_thread()
    };
    let (router, system, rounds) = start(&runtime, config);
    let release = block_thread(&router);
    for id in 1..=4 {
        router.register(id, Doer(id, Some(drops.clone()))).unwrap();
    }
    router.send(1, job(|| ())).unwrap();
    router.send(2, job(|| panic!("on {}", "purpose"))).unwrap();
    let (after, is_after) = mpsc::channel();
    router
        .send(3, job(move || after.send(()).unwrap()))
        .unwrap();
    release.send(()).unwrap();
    let (panicked, nothing_yet) = is_reported.recv_timeout(TIMEOUT).unwrap();
    assert!(nothing_yet, "reported before anything is dropped");
    let expected = Panicked {
        id: Some(2),
        message: "on purpose".to_owned(),
        lost: vec![1, 2],
    };
    assert_eq!(panicked, expected);
    is_after.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(
        dropped.lock().unwrap().try_iter().collect::<Vec<_>>(),
        [1, 2]
    );
    assert_eq!((router.ids(), system.panics()), (vec![0, 3, 4], 1));
    system.shutdown();
    let rounds = rounds.lock().unwrap();
    assert_eq!(
        *rounds,
        [[(0, 1)], [(3, 1)]],
        "the broken one is not completed"
    );
}

/// A job that never ends by itself: a system under constant load.
fn again_and_again() -> Job {
    Box::new(|| Turn::Again)
}

#[test_case(|system, _| system.shutdown(); "by itself")]
#[test_case(|system, _| drop(system); "by drop")]
#[test_case(|_system, runtime| runtime.shutdown(); "with its runtime")]
fn shutdown_drops_everything(end: fn(BatchSystem<Doer>, &Runtime)) {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, system, _) = start(&runtime, Config::default());
    let (drops, dropped) = mpsc::channel();
    let ids = || 1..100;
    for id in ids() {
        router.register(id, Doer(id, Some(drops.clone()))).unwrap();
    }
    for id in 1..10 {
        router.send(id, again_and_again()).unwrap();
    }
    end(system, &runtime);
    assert!(dropped.try_iter().eq(ids()), "in the order of ids");
    assert!(router.is_empty() && router.waiting() == 0);
    assert!(ids().all(|id| is_gone(&router, id)));
    let late = router.register(1, doer(1));
    assert!(matches!(late, Err(RegisterError::Stopped(_))));
}

#[test]
fn shutdown_completes_the_current_round() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, system, rounds) = start(&runtime, one_thread());
    let release = block_thread(&router);
    let stop = runtime
        .spawner
        .spawn_dedicated("stop", async move { system.shutdown() });
    release.send(()).unwrap();
    block_on(stop).unwrap();
    assert_eq!(*rounds.lock().unwrap(), [[(0, 1)]]);
}

/// As a handler of panics may want to.
#[test]
fn a_machine_may_shut_its_system_down() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, system, _) = start(&runtime, Config::default());
    let (drops, dropped) = mpsc::channel();
    router.register(1, Doer(1, Some(drops))).unwrap();
    let system = Arc::new(system);
    let its_own = system.clone();
    router.send(1, job(move || its_own.shutdown())).unwrap();
    assert_eq!(dropped.recv_timeout(TIMEOUT), Ok(1));
    system.shutdown();
    assert!(router.is_empty());
}

/// Does it when it is dropped.
struct AtEnd(Box<dyn FnMut() + Send>);

impl Drop for AtEnd {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// A destructor may use the router and the system, and panic: the others are dropped all the same.
#[test]
fn destructors_may_do_anything() {
    // Without a step no message is delivered.
    let stepper = Stepper::new(1);
    let (router, system, _) = start(&stepper.runtime(), Config::default());
    let system = Arc::new(system);
    let rejected = Arc::new(OnceLock::new());
    let (its_router, its_system, its_rejected) = (router.clone(), system.clone(), rejected.clone());
    let asks = AtEnd(Box::new(move || {
        its_system.shutdown();
        its_rejected.set(is_gone(&its_router, 1)).unwrap();
    }));
    let panics = AtEnd(Box::new(|| panic!("in a destructor")));
    let (drops, dropped) = mpsc::channel();
    for (id, at_end) in iter::zip(1.., [Some(asks), Some(panics), None]) {
        router.register(id, Doer(id, Some(drops.clone()))).unwrap();
        router.send(id, job(move || drop(at_end))).unwrap();
    }
    assert!(router.close(2));
    assert_eq!((system.panics(), router.ids()), (1, vec![1, 3]));
    system.shutdown();
    assert_eq!(rejected.get(), Some(&true));
    assert_eq!(dropped.try_iter().collect::<Vec<_>>(), [2, 1, 3]);
}
