//! Routes messages to machines by id, from any thread and also from inside a round.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

use crate::{Machine, mailbox::Mailbox, system::Core};

/// Sends messages to machines, and registers and closes them. Cheap to clone.
pub struct Router<M: Machine>(Arc<Core<M>>);

impl<M: Machine> Clone for Router<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The reason why a message was rejected. It contains the message.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError<T> {
    /// The machine's mailbox is full.
    #[error("mailbox is full")]
    Full(T),
    /// No machine has the id, or it is closed.
    #[error("no such machine")]
    NoMachine(T),
}

/// The reason why a machine was not registered. It contains the machine.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RegisterError<M> {
    /// Another machine has the id, or had it and has not been dropped yet.
    #[error("id is taken")]
    Taken(M),
    /// The system has stopped.
    #[error("system has stopped")]
    Stopped(M),
}

// Implemented manually, because the contained value need not be `Debug`.
impl<T> fmt::Debug for SendError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl<M> fmt::Debug for RegisterError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl<M: Machine> Router<M> {
    pub(crate) fn new(core: Arc<Core<M>>) -> Self {
        Self(core)
    }

    /// Sends a message to a machine. The messages of one sender arrive in order, each once, unless
    /// the machine ends first.
    ///
    /// # Errors
    ///
    /// Returns the message if the mailbox is full or no machine has the id.
    pub fn send(&self, id: u64, message: M::Message) -> Result<(), SendError<M::Message>> {
        let sent = self.send_within(id, message, self.0.config.messages_per_mailbox_max);
        if let Err(SendError::Full(_)) = &sent {
            self.0.rejected.fetch_add(1, Ordering::Relaxed);
        }
        sent
    }

    /// Sends a message even to a full mailbox. Use it for messages whose loss would block a machine
    /// forever; the sender must keep their number small.
    ///
    /// # Errors
    ///
    /// Returns the message if no machine has the id.
    pub fn force_send(&self, id: u64, message: M::Message) -> Result<(), SendError<M::Message>> {
        self.send_within(id, message, usize::MAX)
    }

    fn send_within(
        &self,
        id: u64,
        message: M::Message,
        messages_max: usize,
    ) -> Result<(), SendError<M::Message>> {
        match self.0.registry.get(id) {
            Some(mailbox) => self.push(mailbox, message, messages_max),
            None => Err(SendError::NoMachine(message)),
        }
    }

    fn push(
        &self,
        mailbox: Arc<Mailbox<M>>,
        message: M::Message,
        messages_max: usize,
    ) -> Result<(), SendError<M::Message>> {
        if mailbox.push(message, messages_max)? {
            self.0.ready.push(mailbox);
        }
        Ok(())
    }

    /// Sends a message to every machine, also to full mailboxes, in the order of their ids.
    pub fn broadcast(&self, mut message: impl FnMut() -> M::Message) {
        for mailbox in self.0.registry.all() {
            // A machine that has ended meanwhile needs no message.
            let _ = self.push(mailbox, message(), usize::MAX);
        }
    }

    /// Adds a machine. It has its first turn when it gets a message.
    ///
    /// # Errors
    ///
    /// Returns the machine if the id is taken or the system has stopped.
    pub fn register(&self, id: u64, machine: M) -> Result<(), RegisterError<M>> {
        self.0.registry.insert(id, machine)
    }

    /// Closes a machine: it accepts no more messages and is dropped with its undelivered ones. That
    /// happens in this call, or after the machine's current round; then the id is free. Returns
    /// `false` if no machine has the id or it was already closed.
    pub fn close(&self, id: u64) -> bool {
        let mailbox = self.0.registry.get(id);
        mailbox.is_some_and(|mailbox| self.0.close(&mailbox))
    }

    /// Returns the number of machines.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.registry.len()
    }

    /// Returns whether there are no machines.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the ids of all machines in ascending order.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        let all = self.0.registry.all();
        all.iter().map(|mailbox| mailbox.id()).collect()
    }

    /// Returns the number of ready machines that wait for a thread.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.ready.len()
    }

    /// Returns the number of messages that full mailboxes have rejected since the start.
    #[must_use]
    pub fn rejected(&self) -> u64 {
        self.0.rejected.load(Ordering::Relaxed)
    }
}
