//! Crate root: the traits that a user implements, a machine and a poller, and the types that they
//! exchange with the system. It must never know what machines do.
#![doc = include_str!("../README.md")]

mod config;
#[cfg(test)]
mod interleavings;
mod mailbox;
mod order;
mod ready;
mod registry;
mod round;
mod router;
mod sync;
mod system;

use std::sync::Arc;

pub use config::{Config, Panicked};
use mailbox::Mailbox;
pub use router::{RegisterError, Router, SendError};
pub use system::{BatchSystem, Error, Result};

/// A state machine that is driven only by messages.
pub trait Machine: Send + 'static {
    /// The type of its messages.
    type Message: Send + 'static;
}

/// Runs machines in rounds. Each polling thread has one poller, which owns the work collected in a
/// round.
pub trait Poller<M: Machine>: Send + 'static {
    /// Runs one turn of `machine`, taking from `messages`, oldest first. Messages left in
    /// `messages` come first in the next turn, which is scheduled without a further message.
    fn handle(&mut self, id: u64, machine: &mut M, messages: &mut Vec<M::Message>) -> Turn;

    /// Completes the collected work after each machine of the round has had its turn. None of them
    /// runs elsewhere before this returns. Their [`Held::turn`] may still be changed.
    fn end_round(&mut self, machines: &mut [Held<M>]);
}

/// The scheduling of a machine after the round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// The machine runs again when it has a message.
    Wait,
    /// The machine runs again without a message, after those already waiting.
    Again,
    /// The machine has finished: its mailbox is closed, it is dropped, and then its id is free.
    Finished,
}

/// A machine in a round, after its turn.
pub struct Held<M: Machine> {
    /// The machine.
    pub machine: Box<M>,
    /// Its scheduling after the round, initially the result of [`Poller::handle`].
    pub turn: Turn,
    /// The messages left over from its turn.
    messages: Vec<M::Message>,
    mailbox: Arc<Mailbox<M>>,
}

impl<M: Machine> Held<M> {
    /// Returns the id under which the machine was registered.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.mailbox.id()
    }
}
