//! One machine with its messages, and the argument that it is never forgotten, never on two
//! threads, and gets each message once and in order.
//!
//! ```text
//!           push                 take                 give_back: nothing to do
//!   IDLE ───────────▶ WAITING ───────────▶ IN ROUND ─────────────────────────────▶ IDLE
//!                        ▲                   │    │ close
//!                        └─ something to do ─┘    └───────▶ LEAVING ─ give_back ─▶ GONE
//!   IDLE, WAITING ── close ──▶ GONE                IN ROUND ── give_back: finished ──▶ GONE
//! ```
//!
//! 1. Every change happens under the mailbox's lock.
//! 2. The machine is a box that moves: it is here while IDLE or WAITING, and otherwise owned by the
//!    thread that took it. So two threads never have it at once.
//! 3. Only the thread that makes the mailbox WAITING pushes it to the ready queue. Except for GONE,
//!    only `take` ends WAITING, after the mailbox was popped from that queue. So it is in the queue
//!    at most once, or about to be. A GONE mailbox may still be queued; `take` then returns
//!    nothing.
//! 4. An IDLE mailbox has no messages: `push` adds the message and makes it WAITING under one lock.
//!    A message that arrives IN ROUND is found by `give_back`, which checks under the same lock
//!    that makes the mailbox IDLE or WAITING. So no message waits without its machine being
//!    scheduled.
//! 5. Messages are added at the back and taken from the front. Those left over from a turn return
//!    to the front before any thread can take again, by 2. So each is delivered once, in order of
//!    arrival.
//! 6. GONE is final. The id is free only after the machine and its messages were dropped
//!    (`Core::discard`), so an id never has two machines.
//! 7. An IDLE mailbox has no buffer: `take` has either taken the buffer with all messages, or left
//!    some, in which case the mailbox is not IDLE afterwards. This matters because there can be
//!    very many idle mailboxes.
//!
//! Code of a machine or a message, including destructors, must never run under the lock.

use std::{collections::VecDeque, mem};

use crate::{Machine, SendError, Turn, order::Order, sync::Mutex};

pub(crate) struct Mailbox<M: Machine> {
    id: u64,
    state: Mutex<State<M>>,
}

struct State<M: Machine> {
    messages: VecDeque<M::Message>,
    place: Place<M>,
}

enum Place<M> {
    Idle(Box<M>),
    Waiting(Box<M>),
    InRound,
    Leaving,
    Gone,
}

/// A finished machine and its undelivered messages. The caller drops both, in this order.
pub(crate) type Remains<M> = (Box<M>, VecDeque<<M as Machine>::Message>);

/// The result of [`Mailbox::close`].
pub(crate) enum Closed<M: Machine> {
    /// The machine was here.
    Now(Remains<M>),
    /// It is in a round: `give_back` hands it out.
    AfterRound,
    /// It was closed before.
    Before,
}

/// The state of the machine after [`Mailbox::give_back`].
pub(crate) enum After<M: Machine> {
    Idle,
    /// The caller queues the mailbox.
    Waiting,
    Gone(Remains<M>),
}

impl<M: Machine> Mailbox<M> {
    /// An idle one.
    pub(crate) fn new(id: u64, machine: M) -> Self {
        Self {
            id,
            state: Mutex::new(State {
                messages: VecDeque::new(),
                place: Place::Idle(Box::new(machine)),
            }),
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Adds a message, unless `messages_max` are there. True when the machine begins to wait: then
    /// the caller queues the mailbox.
    pub(crate) fn push(
        &self,
        message: M::Message,
        messages_max: usize,
    ) -> Result<bool, SendError<M::Message>> {
        let mut state = self.state.lock();
        if matches!(state.place, Place::Leaving | Place::Gone) {
            return Err(SendError::NoMachine(message));
        }
        if state.messages.len() >= messages_max {
            return Err(SendError::Full(message));
        }
        state.messages.push_back(message);
        Ok(match mem::replace(&mut state.place, Place::InRound) {
            Place::Idle(machine) => {
                state.place = Place::Waiting(machine);
                true
            }
            place => {
                state.place = place;
                false
            }
        })
    }

    /// Takes the machine into a round, with up to `messages_max` messages. Nothing when it is gone.
    /// The caller took the mailbox from the queue.
    pub(crate) fn take(
        &self,
        messages_max: usize,
        order: &Order,
    ) -> Option<(Box<M>, Vec<M::Message>)> {
        let mut state = self.state.lock();
        let machine = match mem::replace(&mut state.place, Place::InRound) {
            Place::Waiting(machine) => machine,
            place => {
                let is_gone = matches!(place, Place::Gone);
                state.place = place;
                assert!(is_gone, "machine {} was queued and did not wait", self.id);
                return None;
            }
        };
        let count = order.amount(state.messages.len().min(messages_max));
        let messages: VecDeque<_> = if count == state.messages.len() {
            mem::take(&mut state.messages)
        } else {
            state.messages.drain(..count).collect()
        };
        drop(state);
        Some((machine, messages.into()))
    }

    /// Takes the machine back from a round, with the messages that it left.
    pub(crate) fn give_back(&self, machine: Box<M>, left: Vec<M::Message>, turn: Turn) -> After<M> {
        let mut state = self.state.lock();
        for message in left.into_iter().rev() {
            state.messages.push_front(message);
        }
        match state.place {
            Place::InRound if turn != Turn::Finished => {}
            Place::InRound | Place::Leaving => {
                state.place = Place::Gone;
                return After::Gone((machine, mem::take(&mut state.messages)));
            }
            Place::Idle(_) | Place::Waiting(_) | Place::Gone => {
                panic!("machine {} came back from a round twice", self.id)
            }
        }
        if turn == Turn::Again || !state.messages.is_empty() {
            state.place = Place::Waiting(machine);
            After::Waiting
        } else {
            state.place = Place::Idle(machine);
            After::Idle
        }
    }

    /// Rejects all further messages.
    pub(crate) fn close(&self) -> Closed<M> {
        let mut state = self.state.lock();
        match mem::replace(&mut state.place, Place::Gone) {
            Place::Idle(machine) | Place::Waiting(machine) => {
                Closed::Now((machine, mem::take(&mut state.messages)))
            }
            Place::InRound => {
                state.place = Place::Leaving;
                Closed::AfterRound
            }
            place @ (Place::Leaving | Place::Gone) => {
                state.place = place;
                Closed::Before
            }
        }
    }
}
