//! Maps ids to mailboxes. It is a tree, so that operations on all ids have a fixed order and runs
//! with the same seed are equal.

use std::{collections::BTreeMap, sync::Arc};

use crate::{Machine, RegisterError, mailbox::Mailbox, sync::RwLock};

pub(crate) struct Registry<M: Machine>(RwLock<State<M>>);

struct State<M: Machine> {
    mailboxes: BTreeMap<u64, Arc<Mailbox<M>>>,
    /// Whether registrations are rejected.
    is_closed: bool,
}

impl<M: Machine> Registry<M> {
    pub(crate) fn new() -> Self {
        Self(RwLock::new(State {
            mailboxes: BTreeMap::new(),
            is_closed: false,
        }))
    }

    pub(crate) fn insert(&self, id: u64, machine: M) -> Result<(), RegisterError<M>> {
        let mut state = self.0.write();
        if state.is_closed {
            return Err(RegisterError::Stopped(machine));
        }
        if state.mailboxes.contains_key(&id) {
            return Err(RegisterError::Taken(machine));
        }
        let mailbox = Arc::new(Mailbox::new(id, machine));
        state.mailboxes.insert(id, mailbox);
        Ok(())
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Mailbox<M>>> {
        self.0.read().mailboxes.get(&id).cloned()
    }

    /// Makes the id free. Its machine is gone.
    pub(crate) fn remove(&self, id: u64) {
        self.0.write().mailboxes.remove(&id);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.read().mailboxes.len()
    }

    /// All mailboxes, by id.
    pub(crate) fn all(&self) -> Vec<Arc<Mailbox<M>>> {
        self.0.read().mailboxes.values().cloned().collect()
    }

    /// Rejects all further registrations.
    pub(crate) fn close(&self) {
        self.0.write().is_closed = true;
    }
}
