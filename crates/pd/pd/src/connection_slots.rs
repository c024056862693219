//! A bounded number of connection slots. When none is free, a new connection may evict the oldest.
//! This module knows nothing about the connections themselves.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// A bounded set of slots, each held by one task.
pub(crate) struct ConnectionSlots {
    taken: Arc<Mutex<Taken>>,
    max: usize,
}

#[derive(Default)]
struct Taken {
    /// The last number assigned.
    next: u64,
    /// Oldest first.
    tasks: BTreeMap<u64, AbortHandle>,
}

/// One slot. Dropping it frees it.
pub(crate) struct Slot {
    taken: Arc<Mutex<Taken>>,
    number: u64,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.taken.lock().tasks.remove(&self.number);
    }
}

impl ConnectionSlots {
    /// Creates `max` slots.
    pub(crate) fn new(max: usize) -> ConnectionSlots {
        ConnectionSlots {
            taken: Arc::default(),
            max,
        }
    }

    /// Spawns a task that holds a slot. If no slot is free, the oldest task is aborted.
    pub(crate) fn occupy<F>(&self, task: impl FnOnce(Slot) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let oldest = {
            let mut taken = self.taken.lock();
            if taken.tasks.len() >= self.max {
                taken.tasks.pop_first()
            } else {
                None
            }
        };
        if let Some((_, oldest)) = oldest {
            oldest.abort();
        }
        self.start(task);
    }

    /// Spawns a task that holds a slot, if one is free.
    pub(crate) fn occupy_free<F>(&self, task: impl FnOnce(Slot) -> F) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let free = self.taken.lock().tasks.len() < self.max;
        if free {
            self.start(task);
        }
        free
    }

    fn start<F>(&self, task: impl FnOnce(Slot) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let number = {
            let mut taken = self.taken.lock();
            taken.next += 1;
            taken.next
        };
        let task = task(Slot {
            taken: Arc::clone(&self.taken),
            number,
        });
        // Freeing the slot needs the lock, so the task cannot be removed before it is inserted.
        let mut taken = self.taken.lock();
        let handle = tokio::spawn(task).abort_handle();
        taken.tasks.insert(number, handle);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn oldest_connection_is_evicted_unless_a_free_slot_is_required() {
        let slots = ConnectionSlots::new(2);
        let mut ends = Vec::new();
        for _ in 0..3 {
            let (held, end) = oneshot::channel::<()>();
            slots.occupy(move |slot| async move {
                let _held = (held, slot);
                std::future::pending::<()>().await;
            });
            ends.push(end);
        }
        assert!((&mut ends[0]).await.is_err(), "the first was dropped");
        assert!((&mut ends[1]).now_or_never().is_none());
        assert!((&mut ends[2]).now_or_never().is_none());
        assert!(!slots.occupy_free(|_| async {}));
    }

    #[tokio::test]
    async fn slot_is_freed_when_its_task_ends() {
        let slots = ConnectionSlots::new(1);
        for _ in 0..3 {
            let (done, end) = oneshot::channel::<()>();
            assert!(slots.occupy_free(|slot| async move {
                drop(slot);
                let _ = done.send(());
            }));
            assert!(end.await.is_ok());
        }
    }
}
