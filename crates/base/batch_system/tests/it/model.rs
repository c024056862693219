//! Compares a random history with a naive model: a list of messages for each id.
//!
//! The system runs under a stepper. After each step the model checks the events: which machine had
//! a turn with which messages, which rounds were completed, and which machines were dropped. It
//! also predicts the result of each call.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};

use batch_system::{
    BatchSystem, Config, Held, Machine, Poller, RegisterError, Router, SendError, Turn,
};
use proptest::prelude::*;
use runtime::Stepper;

const MAILBOX: usize = 3;
const TURN: usize = 2;
const ROUND: usize = 2;

/// The effect that a message has on its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wish {
    Wait,
    Again,
    Finish,
    /// Finish, but not before the round is completed.
    FinishLate,
    /// Go back into the mailbox once, with all that come after it.
    Leave,
}

type Message = (u32, Wish);

#[derive(Debug, PartialEq, Eq)]
enum Event {
    /// Id, what was given, and how much of it was taken.
    Turn(u64, Vec<Message>, usize),
    Completed(Vec<(u64, Turn)>),
    Dropped(u64),
}

type Log = Arc<Mutex<Vec<Event>>>;

struct Logging {
    id: u64,
    /// The last message that was left.
    left: Option<u32>,
    finishes_late: bool,
    log: Log,
}

impl Machine for Logging {
    type Message = Message;
}

impl Drop for Logging {
    fn drop(&mut self) {
        self.log.lock().unwrap().push(Event::Dropped(self.id));
    }
}

struct LogAll(Log);

impl Poller<Logging> for LogAll {
    fn handle(&mut self, id: u64, machine: &mut Logging, messages: &mut Vec<Message>) -> Turn {
        let given = messages.clone();
        let (mut taken, mut turn) = (0, Turn::Wait);
        for &(number, wish) in &given {
            if wish == Wish::Leave && machine.left != Some(number) {
                machine.left = Some(number);
                break;
            }
            taken += 1;
            turn = match wish {
                Wish::Again => Turn::Again,
                Wish::Finish => Turn::Finished,
                Wish::Wait | Wish::FinishLate | Wish::Leave => Turn::Wait,
            };
            machine.finishes_late |= wish == Wish::FinishLate;
        }
        messages.drain(..taken);
        self.0.lock().unwrap().push(Event::Turn(id, given, taken));
        turn
    }

    fn end_round(&mut self, machines: &mut [Held<Logging>]) {
        for held in &mut *machines {
            if held.machine.finishes_late {
                held.turn = Turn::Finished;
            }
        }
        let completed = machines.iter().map(|held| (held.id(), held.turn)).collect();
        self.0.lock().unwrap().push(Event::Completed(completed));
    }
}

/// The model's state of a machine.
#[derive(Debug, Default)]
struct Slot {
    pending: VecDeque<Message>,
    /// The messages left over from its turn, while it is in a round.
    in_round: Option<Vec<Message>>,
    /// It asked for a turn without a message.
    again: bool,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Model(BTreeMap<u64, Slot>);

impl Model {
    /// Returns the expected result of sending a message, and queues the message if it is accepted.
    fn send(
        &mut self,
        id: u64,
        message: Message,
        messages_max: usize,
    ) -> Result<(), SendError<Message>> {
        match self.0.get_mut(&id) {
            Some(slot) if !slot.is_closed => {
                if slot.pending.len() >= messages_max {
                    return Err(SendError::Full(message));
                }
                slot.pending.push_back(message);
                Ok(())
            }
            _ => Err(SendError::NoMachine(message)),
        }
    }

    fn close(&mut self, id: u64) -> bool {
        let slot = self.0.get_mut(&id);
        slot.is_some_and(|slot| !std::mem::replace(&mut slot.is_closed, true))
    }

    fn observe(&mut self, event: &Event) {
        match event {
            Event::Turn(id, given, taken) => {
                let slot = self.0.get_mut(id).unwrap();
                assert!(slot.in_round.is_none() && !slot.is_closed);
                assert!(given.len() <= TURN);
                assert!(!given.is_empty() || slot.again, "a turn for nothing");
                assert!(slot.pending.drain(..given.len()).eq(given.iter().copied()));
                slot.in_round = Some(given[*taken..].to_vec());
                slot.again = false;
            }
            Event::Completed(machines) => {
                assert!((1..=ROUND).contains(&machines.len()));
                for (id, turn) in machines {
                    let slot = self.0.get_mut(id).unwrap();
                    for message in slot.in_round.take().unwrap().into_iter().rev() {
                        slot.pending.push_front(message);
                    }
                    slot.again = *turn == Turn::Again;
                    slot.is_closed |= *turn == Turn::Finished;
                }
            }
            Event::Dropped(id) => {
                let slot = self.0.remove(id).unwrap();
                assert!(slot.is_closed && slot.in_round.is_none());
            }
        }
    }
}

#[derive(Debug, Clone)]
enum Op {
    Register(u64),
    Send(u64, Wish),
    ForceSend(u64, Wish),
    Broadcast(Wish),
    Close(u64),
    Steps(usize),
}

fn op() -> impl Strategy<Value = Op> {
    let wish = || {
        prop_oneof![
            6 => Just(Wish::Wait),
            1 => Just(Wish::Again),
            1 => Just(Wish::Finish),
            1 => Just(Wish::FinishLate),
            2 => Just(Wish::Leave),
        ]
    };
    let id = || 0..4_u64;
    prop_oneof![
        3 => id().prop_map(Op::Register),
        12 => (id(), wish()).prop_map(|(id, wish)| Op::Send(id, wish)),
        2 => (id(), wish()).prop_map(|(id, wish)| Op::ForceSend(id, wish)),
        1 => wish().prop_map(Op::Broadcast),
        1 => id().prop_map(Op::Close),
        6 => (1..6_usize).prop_map(Op::Steps),
    ]
}

/// The system beside its model.
struct World {
    stepper: Stepper,
    router: Router<Logging>,
    _system: BatchSystem<Logging>,
    log: Log,
    model: Model,
    messages: u32,
    /// The number of messages rejected by full mailboxes.
    rejected: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let (stepper, log) = (Stepper::new(seed), Log::default());
        let config = Config {
            threads: 2,
            messages_per_turn_max: TURN,
            machines_per_round_max: ROUND,
            messages_per_mailbox_max: MAILBOX,
            on_panic: None,
        };
        let shared = log.clone();
        let new_poller = move |_: &Router<_>, _| LogAll(shared.clone());
        let (router, system) =
            BatchSystem::start(&stepper.runtime(), "model", config, new_poller).unwrap();
        Self {
            stepper,
            router,
            _system: system,
            log,
            model: Model::default(),
            messages: 0,
            rejected: 0,
        }
    }

    fn message(&mut self, wish: Wish) -> Message {
        self.messages += 1;
        (self.messages, wish)
    }

    fn observe(&mut self) {
        for event in self.log.lock().unwrap().drain(..) {
            self.model.observe(&event);
        }
        assert_eq!(self.stepper.take_panics(), [""; 0]);
        assert!(self.router.ids().iter().eq(self.model.0.keys()));
    }

    fn register(&mut self, id: u64) {
        let machine = Logging {
            id,
            left: None,
            finishes_late: false,
            log: self.log.clone(),
        };
        match self.router.register(id, machine) {
            Ok(()) => assert!(self.model.0.insert(id, Slot::default()).is_none()),
            Err(RegisterError::Taken(mut rejected)) => {
                assert!(self.model.0.contains_key(&id));
                rejected.log = Log::default();
            }
            Err(RegisterError::Stopped(_)) => panic!("it has not stopped"),
        }
    }

    fn execute(&mut self, op: &Op) {
        match *op {
            Op::Register(id) => self.register(id),
            Op::Send(id, wish) => {
                let message = self.message(wish);
                let expected = self.model.send(id, message, MAILBOX);
                self.rejected += u64::from(matches!(expected, Err(SendError::Full(_))));
                assert_eq!(self.router.send(id, message), expected);
                assert_eq!(self.router.rejected(), self.rejected);
            }
            Op::ForceSend(id, wish) => {
                let message = self.message(wish);
                let expected = self.model.send(id, message, usize::MAX);
                assert_eq!(self.router.force_send(id, message), expected);
            }
            Op::Broadcast(wish) => {
                let message = self.message(wish);
                for id in self.router.ids() {
                    // A closed machine gets no message.
                    let _ = self.model.send(id, message, usize::MAX);
                }
                self.router.broadcast(|| message);
            }
            Op::Close(id) => assert_eq!(self.router.close(id), self.model.close(id)),
            Op::Steps(count) => {
                for _ in 0..count {
                    self.stepper.step();
                    self.observe();
                }
            }
        }
        self.observe();
    }
}

proptest! {
    #[test]
    fn the_system_does_what_the_model_allows(seed: u64, ops in prop::collection::vec(op(), 1..120)) {
        let mut world = World::new(seed);
        for op in &ops {
            world.execute(op);
        }
        world.stepper.run_until_stalled();
        world.observe();
        for slot in world.model.0.values() {
            assert!(slot.pending.is_empty() && slot.in_round.is_none() && !slot.again, "{slot:?}");
        }
    }
}
