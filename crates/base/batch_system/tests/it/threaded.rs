//! On threads: delivery, limits, fairness.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
    mpsc,
};

use batch_system::{
    BatchSystem, Config, Held, Machine, Poller, RegisterError, Router, SendError, Turn,
};
use futures::executor::block_on;
use runtime::Runtime;

use crate::{Doer, TIMEOUT, block_thread, blocking_job, doer, job, start};

fn one_thread() -> Config {
    Config {
        threads: 1,
        ..Config::default()
    }
}

const SENDERS: usize = 3;
const MACHINES: u64 = 50;
const EACH: u64 = 1000;

/// Expects the numbers of each sender one after the other.
#[derive(Default)]
struct Counting([u64; SENDERS]);

impl Machine for Counting {
    type Message = (usize, u64);
}

struct CountUp(mpsc::Sender<u64>);

impl Poller<Counting> for CountUp {
    fn handle(&mut self, _: u64, machine: &mut Counting, messages: &mut Vec<(usize, u64)>) -> Turn {
        // Some are left for the next turn.
        let count = messages.len().div_ceil(2);
        for (sender, number) in messages.drain(..count) {
            assert_eq!(number, machine.0[sender]);
            machine.0[sender] += 1;
        }
        self.0.send(count as u64).unwrap();
        Turn::Wait
    }

    fn end_round(&mut self, _: &mut [Held<Counting>]) {}
}

#[test]
fn messages_of_a_sender_arrive_once_and_in_order() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (counts, counted) = mpsc::channel();
    let config = Config {
        threads: 3,
        messages_per_turn_max: 16,
        machines_per_round_max: 8,
        ..Config::default()
    };
    let (router, system) = BatchSystem::start(&runtime, "batch", config, move |_, _| {
        CountUp(counts.clone())
    })
    .unwrap();
    for id in 0..MACHINES {
        router.register(id, Counting::default()).unwrap();
    }
    let senders: Vec<_> = (0..SENDERS)
        .map(|sender| {
            let router = router.clone();
            runtime.spawner.spawn_dedicated("sender", async move {
                for number in 0..EACH {
                    for id in 0..MACHINES {
                        router.send(id, (sender, number)).unwrap();
                    }
                }
            })
        })
        .collect();
    let mut missing = SENDERS as u64 * MACHINES * EACH;
    while missing > 0 {
        missing -= counted.recv_timeout(TIMEOUT).unwrap();
    }
    for sender in senders {
        block_on(sender).unwrap();
    }
    system.shutdown();
    assert_eq!(system.panics(), 0);
    assert_eq!(counted.try_iter().sum::<u64>(), 0);
    runtime.shutdown();
}

/// One message at a time: each meets a thread that is about to park, parks or is parked.
#[test]
fn a_message_meets_a_parking_thread() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, _system, _) = start(&runtime, Config::default());
    router.register(7, doer(7)).unwrap();
    let (sender, receiver) = mpsc::channel();
    for i in 0..20_000_u32 {
        let sender = sender.clone();
        router
            .send(7, job(move || sender.send(i).unwrap()))
            .unwrap();
        for _ in 0..i % 500 {
            std::hint::spin_loop();
        }
        assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(i));
        for _ in 0..i % 311 {
            std::hint::spin_loop();
        }
    }
}

#[test]
fn waiting_machines_share_a_round_within_the_limits() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let config = Config {
        messages_per_turn_max: 3,
        machines_per_round_max: 4,
        ..one_thread()
    };
    let (router, _system, rounds) = start(&runtime, config);
    let release = block_thread(&router);
    let (done, all_done) = mpsc::channel::<()>();
    for id in 1..=5 {
        router.register(id, doer(id)).unwrap();
        for _ in 0..if id == 1 { 8 } else { 1 } {
            let done = done.clone();
            router.send(id, job(move || drop(done))).unwrap();
        }
    }
    assert_eq!(router.waiting(), 5);
    drop(done);
    release.send(()).unwrap();
    let all = all_done.recv_timeout(TIMEOUT);
    assert_eq!(all, Err(mpsc::RecvTimeoutError::Disconnected));
    // The last round is completed when its machine has had another.
    let (last, is_last) = mpsc::channel();
    router.send(2, job(move || last.send(()).unwrap())).unwrap();
    is_last.recv_timeout(TIMEOUT).unwrap();
    let rounds = rounds.lock().unwrap().clone();
    let expected = [
        vec![(0, 1)],
        vec![(1, 3), (2, 1), (3, 1), (4, 1)],
        vec![(5, 1), (1, 3)],
        vec![(1, 2)],
    ];
    assert_eq!(rounds[..4], expected);
}

/// Sends the next message to machine 1 from each turn of it.
fn go_on(router: Router<Doer>, stop: Arc<AtomicBool>) {
    if !stop.load(Ordering::SeqCst) {
        let next = router.clone();
        router.send(1, job(move || go_on(next, stop))).unwrap();
    }
}

/// A machine that always has something to do takes turns with the others.
#[test]
fn busy_machine_does_not_starve_others() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, system, rounds) = start(&runtime, one_thread());
    let stop = Arc::new(AtomicBool::new(false));
    router.register(1, doer(1)).unwrap();
    router.register(2, doer(2)).unwrap();
    go_on(router.clone(), stop.clone());
    for _ in 0..100 {
        let (sender, receiver) = mpsc::channel();
        router
            .send(2, job(move || sender.send(()).unwrap()))
            .unwrap();
        receiver.recv_timeout(TIMEOUT).unwrap();
    }
    stop.store(true, Ordering::SeqCst);
    system.shutdown();
    let rounds = rounds.lock().unwrap();
    let turns = |id| rounds.iter().flatten().filter(|turn| turn.0 == id).count();
    assert_eq!(turns(2), 100);
    assert!(turns(1) >= 50, "{}", turns(1));
}

/// While one thread is held in a round, all other machines run on the other thread, also those that
/// waited when the long round began.
#[test]
fn long_round_does_not_keep_machines_from_idle_threads() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, _system, _) = start(&runtime, Config::default());
    let first = block_thread(&router);
    let (second, second_has_begun, release_second) = blocking_job();
    router.register(100, doer(100)).unwrap();
    router.send(100, second).unwrap();
    second_has_begun.recv_timeout(TIMEOUT).unwrap();
    // Both threads are blocked. The machines that wait now also start with a long turn.
    let (third, third_has_begun, release_third) = blocking_job();
    router.register(101, doer(101)).unwrap();
    router.send(101, third).unwrap();
    let (done, is_done) = mpsc::channel();
    for id in 1..20 {
        let done = done.clone();
        router.register(id, doer(id)).unwrap();
        router
            .send(id, job(move || done.send(id).unwrap()))
            .unwrap();
    }
    first.send(()).unwrap();
    third_has_begun.recv_timeout(TIMEOUT).unwrap();
    assert!(is_done.try_recv().is_err());
    release_second.send(()).unwrap();
    for id in 1..20 {
        assert_eq!(is_done.recv_timeout(TIMEOUT), Ok(id));
    }
    release_third.send(()).unwrap();
}

#[test]
fn a_full_mailbox_gives_messages_back() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let config = Config {
        messages_per_mailbox_max: 2,
        ..one_thread()
    };
    let (router, _system, _) = start(&runtime, config);
    let release = block_thread(&router);
    let done = Arc::new(AtomicU64::new(0));
    let add = |number| {
        let done = done.clone();
        job(move || {
            done.fetch_add(number, Ordering::SeqCst);
        })
    };
    router.register(1, doer(1)).unwrap();
    router.send(1, add(1)).unwrap();
    router.send(1, add(10)).unwrap();
    let Err(SendError::Full(rejected)) = router.send(1, add(100)) else {
        panic!("a third message was taken");
    };
    assert_eq!(router.rejected(), 1);
    router.force_send(1, rejected).unwrap();
    router.broadcast(|| add(1000));
    let (last, is_last) = mpsc::channel();
    router
        .force_send(1, job(move || last.send(()).unwrap()))
        .unwrap();
    release.send(()).unwrap();
    is_last.recv_timeout(TIMEOUT).unwrap();
    // The thousand of machine 0 may come later.
    assert_eq!(done.load(Ordering::SeqCst) % 1000, 111);
    assert!(matches!(
        router.send(2, add(1)),
        Err(SendError::NoMachine(_))
    ));
}

#[test]
fn ids_are_taken_once_and_listed() {
    let runtime = Runtime::system("rt", 1).unwrap();
    let (router, _system, _) = start(&runtime, Config::default());
    assert!(router.is_empty());
    for id in [40, 8, 200, 12] {
        router.register(id, doer(id)).unwrap();
    }
    let Err(RegisterError::Taken(rejected)) = router.register(8, doer(9)) else {
        panic!("one id has two machines");
    };
    assert_eq!(rejected.0, 9);
    assert!(router.close(12));
    assert!(!router.close(12));
    assert_eq!((router.len(), router.ids()), (3, vec![8, 40, 200]));
}
