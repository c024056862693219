//! The queue between the callers and the writer task, bounded in bytes.
//!
//! Bytes count from admission until the write completes, so the bound covers both queued and
//! in-flight writes. An admitted write completes exactly once: through the writer, or with
//! [`Error::Closed`] if the queue is abandoned before the writer takes it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use engine_traits::PutWatch;
use futures::channel::oneshot;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use runtime::Instant;

use super::flashback::{Change, Passage};
use crate::in_memory_locks::LocksInWrite;
use crate::{Error, Modify, Result, WriteOutcome, region_error};

/// A queued or in-flight write.
pub(crate) struct PendingWrite {
    pub(crate) modifies: Vec<Modify>,
    pub(crate) bytes: usize,
    pub(crate) deadline: Option<Instant>,
    pub(crate) passage: Passage,
    /// A change of the region's state, instead of changes of data.
    pub(crate) change: Option<Change>,
    /// For a destruction that must remove no key that was put after this watch began.
    pub(crate) watch: Option<PutWatch>,
    /// Locks in memory that it replaces or removes.
    pub(crate) memory_locks: Option<LocksInWrite>,
    pub(crate) result_tx: oneshot::Sender<Result<()>>,
}

impl PendingWrite {
    /// Completes the write. It does not matter whether the caller still waits.
    pub(crate) fn finish(self, result: Result<()>) {
        if let Some(locks) = self.memory_locks {
            match result.as_ref().map_err(Error::write_outcome) {
                Ok(()) => locks.applied(),
                Err(WriteOutcome::NotWritten | WriteOutcome::NotInEffect) => locks.failed(),
                // The locks stay unchanged for as long as a command can still read them.
                Err(WriteOutcome::Unknown) => drop(locks),
            }
        }
        drop(self.result_tx.send(result));
    }
}

/// Returns the error for a write that was lost when its task stopped.
pub(crate) fn stopped() -> Error {
    region_error::undetermined_result("the writer stopped").into()
}

#[derive(Default)]
struct State {
    waiting: VecDeque<PendingWrite>,
    /// Bytes of queued writes and of those taken but not yet released.
    bytes: usize,
    closed: bool,
}

/// The writes that wait for the writer task.
pub(crate) struct Queue {
    state: Mutex<State>,
    writer: AtomicWaker,
    max_bytes: AtomicUsize,
}

impl Queue {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Queue {
            state: Mutex::default(),
            writer: AtomicWaker::new(),
            max_bytes: AtomicUsize::new(max_bytes),
        }
    }

    /// Changes the bound. Admitted writes stay.
    pub(crate) fn set_max_bytes(&self, max_bytes: usize) {
        self.max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    /// Admits a write, or fails it immediately. An empty queue always admits a write, or one above
    /// the bound could never pass.
    pub(crate) fn push(&self, write: PendingWrite) {
        let mut state = self.state.lock();
        let max_bytes = self.max_bytes.load(Ordering::Relaxed);
        let error = if state.closed {
            Error::Closed
        } else if state.bytes > 0 && state.bytes.saturating_add(write.bytes) > max_bytes {
            region_error::server_is_busy("too many pending write bytes").into()
        } else {
            state.bytes += write.bytes;
            state.waiting.push_back(write);
            drop(state);
            self.writer.wake();
            return;
        };
        drop(state);
        write.finish(Err(error));
    }

    /// Takes queued writes in order, up to `max_bytes` but at least one. A change of the region's
    /// state is taken on its own. Returns `None` when the queue is closed and empty.
    pub(crate) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        max_bytes: usize,
    ) -> Poll<Option<Vec<PendingWrite>>> {
        // Register before checking, so that a later push finds the waker.
        self.writer.register(cx.waker());
        let mut state = self.state.lock();
        let mut group = Vec::new();
        let mut bytes = 0_usize;
        while let Some(write) = state.waiting.front()
            && (group.is_empty()
                || (write.change.is_none() && bytes.saturating_add(write.bytes) <= max_bytes))
            && let Some(write) = state.waiting.pop_front()
        {
            bytes += write.bytes;
            let alone = write.change.is_some();
            group.push(write);
            if alone {
                break;
            }
        }
        if !group.is_empty() {
            Poll::Ready(Some(group))
        } else if state.closed {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }

    /// Releases the bytes of completed writes.
    pub(crate) fn release(&self, bytes: usize) {
        self.state.lock().bytes -= bytes;
    }

    /// Rejects further writes. Queued writes are still written.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.writer.wake();
    }

    /// Rejects further writes and fails the queued ones.
    pub(crate) fn abandon(&self) {
        let abandoned = {
            let mut state = self.state.lock();
            state.closed = true;
            std::mem::take(&mut state.waiting)
        };
        for write in abandoned {
            self.release(write.bytes);
            write.finish(Err(Error::Closed));
        }
        self.writer.wake();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    pub(crate) fn pending_bytes(&self) -> usize {
        self.state.lock().bytes
    }
}
