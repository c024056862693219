//! Tests of complete systems whose threads are interleaved at each lock. A lost wake-up leaves them
//! waiting forever, which `interleave` detects.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use interleave::{Thread, point};

use crate::{
    Config, Held, Machine, Poller, RegisterError, Router, Turn, order::Order, round::Worker,
    system::Core,
};

/// The numbers of delivered and dropped messages.
#[derive(Default)]
struct Outcomes {
    delivered: AtomicUsize,
    dropped: AtomicUsize,
}

struct Message {
    sender: usize,
    number: usize,
    message_outcomes: Arc<Outcomes>,
    is_delivered: bool,
}

impl Drop for Message {
    fn drop(&mut self) {
        let counter = if self.is_delivered {
            &self.message_outcomes.delivered
        } else {
            &self.message_outcomes.dropped
        };
        counter.fetch_add(1, SeqCst);
    }
}

/// Remembers the last message of each sender.
#[derive(Default)]
struct Recorder {
    last: [usize; 2],
    is_dropped: Arc<AtomicBool>,
}

impl Machine for Recorder {
    type Message = Message;
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.is_dropped.store(true, SeqCst);
    }
}

struct InOrder;

impl Poller<Recorder> for InOrder {
    fn handle(&mut self, _: u64, machine: &mut Recorder, messages: &mut Vec<Message>) -> Turn {
        for mut message in messages.drain(..) {
            let last = &mut machine.last[message.sender];
            assert!(message.number > *last, "{} after {last}", message.number);
            *last = message.number;
            message.is_delivered = true;
        }
        point();
        Turn::Wait
    }

    fn end_round(&mut self, _: &mut [Held<Recorder>]) {
        point();
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// A system with two polling threads, and its users.
struct World {
    core: Arc<Core<Recorder>>,
    router: Router<Recorder>,
    message_outcomes: Arc<Outcomes>,
    /// Messages that were made.
    messages: AtomicUsize,
    /// Users that have not ended.
    users: AtomicUsize,
}

impl World {
    fn new() -> Self {
        let config = Config {
            messages_per_turn_max: 2,
            ..Config::default()
        };
        let new_poller = Box::new(|_: &Router<_>, _| Box::new(InOrder) as Box<dyn Poller<_>>);
        let core = Core::new("interleaved", config, Order::Arrival, None, new_poller);
        Self {
            router: Router::new(core.clone()),
            core,
            message_outcomes: Arc::default(),
            messages: AtomicUsize::new(0),
            users: AtomicUsize::new(0),
        }
    }

    fn message(&self, sender: usize, number: usize) -> Message {
        self.messages.fetch_add(1, SeqCst);
        Message {
            sender,
            number,
            message_outcomes: self.message_outcomes.clone(),
            is_delivered: false,
        }
    }

    fn delivered(&self) -> usize {
        self.message_outcomes.delivered.load(SeqCst)
    }

    /// Returns whether every message has been delivered or dropped.
    fn is_settled(&self) -> bool {
        self.delivered() + self.message_outcomes.dropped.load(SeqCst) == self.messages.load(SeqCst)
    }

    /// Polls like a thread of its own: only when woken.
    fn poll(&self, worker: Worker<Recorder>, is_over: &dyn Fn() -> bool) {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(woken.clone());
        let mut work = pin!(worker.work());
        while !is_over() {
            if woken.0.swap(false, SeqCst) {
                let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
                assert_eq!(polled, Poll::Pending);
            }
            point();
        }
    }

    /// Runs `users` beside the polling threads, which go on until `is_over`.
    fn run(&self, seed: u64, users: Vec<Thread<'_>>, is_over: &(dyn Fn() -> bool + Sync)) {
        self.users.store(users.len(), SeqCst);
        let mut threads: Vec<Thread<'_>> = Vec::new();
        for user in users {
            threads.push(Box::new(|| {
                user();
                self.users.fetch_sub(1, SeqCst);
            }));
        }
        let (workers, _) = self.core.workers();
        for worker in workers {
            threads.push(Box::new(|| self.poll(worker, is_over)));
        }
        interleave::run(seed, threads);
        assert!(self.is_settled() && self.router.is_empty());
    }

    /// Runs `users` to their end, and the system until it has nothing to do.
    fn run_to_rest(&self, seed: u64, users: Vec<Thread<'_>>) {
        self.run(seed, users, &|| {
            self.users.load(SeqCst) == 0 && self.is_settled()
        });
    }
}

/// Whether `outcomes` differ, as they do when seeds explore.
fn vary(mut outcomes: Vec<usize>) -> bool {
    outcomes.sort_unstable();
    outcomes.dedup();
    outcomes.len() > 3
}

#[test]
fn every_message_is_delivered_once_and_in_order() {
    for seed in 0..1000 {
        let world = World::new();
        for id in 0..2 {
            world.router.register(id, Recorder::default()).unwrap();
        }
        let send = |sender| {
            for number in 1..=4 {
                for id in 0..2 {
                    let message = world.message(sender, number);
                    world.router.send(id, message).unwrap();
                }
            }
        };
        world.run_to_rest(seed, vec![Box::new(|| send(0)), Box::new(|| send(1))]);
        assert_eq!(world.delivered(), 2 * 2 * 4);
    }
}

/// One machine is closed and another takes its id while messages arrive. Each message is either
/// delivered or dropped, and the first machine is dropped before the second is registered.
#[test]
fn an_id_passes_from_one_machine_to_another() {
    let play = |seed| {
        let world = World::new();
        let first = Recorder::default();
        let is_dropped = first.is_dropped.clone();
        world.router.register(1, first).unwrap();
        let send = || {
            for number in 1..=6 {
                // If no machine has the id, the message is dropped here.
                let _ = world.router.send(1, world.message(0, number));
            }
        };
        let replace = || {
            assert!(world.router.close(1));
            let mut second = Recorder::default();
            while let Err(RegisterError::Taken(rejected)) = world.router.register(1, second) {
                second = rejected;
                point();
            }
            assert!(is_dropped.load(SeqCst));
        };
        world.run_to_rest(seed, vec![Box::new(send), Box::new(replace)]);
        world.delivered()
    };
    assert!(vary((0..1000).map(play).collect()));
}

/// The system ends at any moment while machines and messages come: nothing of them is left.
#[test]
fn the_end_leaves_nothing() {
    let play = |seed| {
        let world = World::new();
        let is_over = AtomicBool::new(false);
        let come = || {
            for number in 1..=6 {
                let id = number as u64 / 2;
                let _ = world.router.register(id, Recorder::default());
                let _ = world.router.send(id, world.message(0, number));
            }
        };
        let end = || {
            for _ in 0..seed % 50 {
                point();
            }
            is_over.store(true, SeqCst);
        };
        world.run(seed, vec![Box::new(come), Box::new(end)], &|| {
            is_over.load(SeqCst)
        });
        world.delivered()
    };
    assert!(vary((0..1000).map(play).collect()));
}
