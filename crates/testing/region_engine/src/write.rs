//! A write in flight: its event stream and its modifications.

use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use kv::in_memory_locks::LocksInWrite;
use kv::{Error, Modify, Result, Subscribed, WriteData, WriteEvent, WriteOutcome};
use kvproto_core::kvrpcpb::Context;

/// Sends the events of a write. If it is dropped before `finish`, the outcome of the write is
/// unknown.
pub(crate) struct Events {
    subscribed: Subscribed,
    is_committed: bool,
    sender: UnboundedSender<WriteEvent>,
}

impl Events {
    pub(crate) fn new(subscribed: Subscribed) -> (Self, UnboundedReceiver<WriteEvent>) {
        let (sender, receiver) = unbounded();
        let events = Events {
            subscribed,
            is_committed: false,
            sender,
        };
        (events, receiver)
    }

    /// The caller may have dropped the receiver, which does not affect the write.
    fn send(&self, event: WriteEvent) {
        drop(self.sender.unbounded_send(event));
    }

    pub(crate) fn proposed(&self) {
        if self.subscribed.proposed {
            self.send(WriteEvent::Proposed);
        }
    }

    pub(crate) fn committed(&mut self) {
        if self.subscribed.committed && !self.is_committed {
            self.send(WriteEvent::Committed);
        }
        self.is_committed = true;
    }

    pub(crate) fn finish(mut self, result: Result<()>) {
        if result.is_ok() {
            self.committed();
        }
        self.send(WriteEvent::Finished(result));
    }
}

/// A write as it was submitted.
pub(crate) struct Request {
    pub(crate) ctx: Context,
    pub(crate) data: WriteData,
    pub(crate) events: Events,
}

/// A write that a region has accepted.
pub(crate) struct Proposal {
    pub(crate) modifies: Vec<Modify>,
    /// The effect of the write on the in-memory locks.
    pub(crate) locks: Option<LocksInWrite>,
    /// `None` once the caller can no longer get a result.
    pub(crate) events: Option<Events>,
}

impl Proposal {
    /// Returns whether the caller may already have been notified that the write will be applied.
    pub(crate) fn is_committed(&self) -> bool {
        self.events
            .as_ref()
            .is_none_or(|events| events.is_committed)
    }

    pub(crate) fn finish(self, result: Result<()>) {
        if let Some(locks) = self.locks {
            match result.as_ref().map_err(Error::write_outcome) {
                Ok(()) => locks.applied(),
                Err(WriteOutcome::NotWritten | WriteOutcome::NotInEffect) => locks.failed(),
                Err(WriteOutcome::Unknown) => drop(locks),
            }
        }
        if let Some(events) = self.events {
            events.finish(result);
        }
    }
}

/// Writes and syncs `modifies`. A range with an empty end key extends to the end of the data.
pub(crate) fn write_synced(disk: &MemEngine, modifies: &[Modify]) -> engine_traits::Result<()> {
    let mut batch = disk.write_batch();
    for modify in modifies {
        let key = keys::data_key(modify.key().as_encoded());
        match modify {
            Modify::Put(cf, _, value) => batch.put(*cf, &key, value),
            Modify::Delete(cf, _) => batch.delete(*cf, &key),
            Modify::DeleteRange(cf, _, end) => {
                batch.delete_range(*cf, &key, &keys::data_end_key(end.as_encoded()));
            }
        }
    }
    disk.write(batch, &WriteOptions::SYNCED)
}

/// Converts in-memory locks to puts into the lock column family.
pub(crate) fn puts(locks: Vec<(txn_types::Key, txn_types::Lock)>) -> Vec<Modify> {
    let put = |(key, lock): (_, txn_types::Lock)| Modify::Put(Cf::Lock, key, lock.to_bytes());
    locks.into_iter().map(put).collect()
}
