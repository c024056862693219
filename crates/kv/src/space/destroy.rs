//! Destroys ranges: removes data that will not be read again, and frees its space.
//!
//! 1. SSTs that lie entirely inside the range are deleted, which frees most of the space at no
//!    cost. This may expose older entries that the deleted files covered. The caller has given up
//!    all readers of the range, so this cheap step comes first.
//! 2. Deletions, synced by the engine's writer, remove the rest: data in memtables, in SSTs
//!    that extend beyond the range, and the entries that step 1 exposed. From here on the range is
//!    empty, even after a crash.
//! 3. If the deleted data still takes much space, the range is compacted before the request
//!    completes (`reclaim`).
//!
//! A crash before the end of step 2 may leave part of the range; the caller got no response and
//! retries. Ranges are destroyed one at a time, on a thread that may block, and the queue is
//! bounded.
//!
//! The same thread frees the space of ranges that clients have deleted, after the response. Earlier
//! readers may still see that data, so no SSTs are deleted: the range is compacted if it was large
//! enough. The thread also flushes the memtables on request, when the disk is running out of space.

use std::sync::Arc;
use std::{mem, slice};

use engine_traits::{Cf, KvEngine};
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use txn_types::Key;

use super::reclaim::Reclaimer;
use crate::{Error, Modify, Result, WriteOutcome, region_error};

/// Deletes all keys in a range, from every column family and from the in-memory locks. The future
/// completes when the deletion is durable.
pub type DeleteAll = Box<dyn Fn(Key, Key) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Maximum number of queued ranges.
const WAITING_MAX: usize = 256;

/// The column families whose SSTs are deleted. Locks are few, so the range deletion suffices.
const FILES_OF: [Cf; 2] = [Cf::Default, Cf::Write];

/// Maximum number of deleted ranges that wait for compaction. Further ones are left to the engine's
/// own compactions.
const DELETED_MAX: usize = 256;

/// A deleted range smaller than this is also left to the engine.
const WORTH_BYTES: u64 = 4 << 20;

/// A task of the destroyer.
enum Task {
    Destroy(DestroyRequest),
    /// Process the deleted ranges and a pending flush request.
    Maintenance,
}

/// A range that was deleted, as engine keys.
pub struct Deleted {
    cf: Cf,
    lower: Vec<u8>,
    upper: Vec<u8>,
}

impl Deleted {
    /// Returns the range that `modify` is about to delete from `engine`, if it is worth a
    /// compaction. An empty end key is unbounded.
    pub fn by<E: KvEngine>(engine: &E, modify: &Modify) -> Option<Self> {
        let Modify::DeleteRange(cf, start, end) = modify else {
            return None;
        };
        let lower = keys::data_key(start.as_encoded());
        let upper = keys::data_end_key(end.as_encoded());
        let size = engine.approximate_size(*cf, &lower, &upper);
        size.is_ok_and(|bytes| bytes >= WORTH_BYTES)
            .then_some(Deleted {
                cf: *cf,
                lower,
                upper,
            })
    }
}

/// A range to destroy.
struct DestroyRequest {
    start: Key,
    end: Key,
    result_tx: oneshot::Sender<Result<()>>,
}

/// The request queue of a [`Destroyer`].
pub struct DestroyQueue(Mutex<Waiting>);

struct Waiting {
    /// `None` once it is closed.
    sender: Option<mpsc::Sender<Task>>,
    deleted: Vec<Deleted>,
    /// A flush was requested.
    flush: bool,
    /// The engine rejects writes because the disk is full. It flushes by itself when it resumes. An
    /// earlier flush request can turn a recoverable error into a permanent one.
    is_out_of_space: bool,
}

impl Waiting {
    fn wake(&mut self) {
        if let Some(sender) = &mut self.sender {
            // If the channel is full, the destroyer is busy and checks for this work afterwards.
            drop(sender.try_send(Task::Maintenance));
        }
    }
}

impl DestroyQueue {
    /// Queues a deleted range for compaction.
    pub fn deleted(&self, range: Deleted) {
        let mut waiting = self.0.lock();
        let is_first = waiting.deleted.is_empty();
        if waiting.deleted.len() < DELETED_MAX {
            waiting.deleted.push(range);
        }
        if is_first {
            waiting.wake();
        }
    }

    /// Requests a flush of all memtables.
    pub fn flush(&self) {
        let mut waiting = self.0.lock();
        if !mem::replace(&mut waiting.flush, true) {
            waiting.wake();
        }
    }

    fn take_flush(&self) -> bool {
        let mut waiting = self.0.lock();
        mem::take(&mut waiting.flush) && !waiting.is_out_of_space
    }

    /// Records whether the engine rejects writes because the disk is full.
    pub fn set_out_of_space(&self, is_out_of_space: bool) {
        self.0.lock().is_out_of_space = is_out_of_space;
    }

    fn take_deleted(&self) -> Vec<Deleted> {
        mem::take(&mut self.0.lock().deleted)
    }

    /// Queues a range for destruction. The receiver completes when the range is empty and, unless
    /// it was small, its space is freed.
    pub fn push(&self, start: Key, end: Key) -> Result<oneshot::Receiver<Result<()>>> {
        let (result_tx, result_rx) = oneshot::channel();
        let request = DestroyRequest {
            start,
            end,
            result_tx,
        };
        let mut waiting = self.0.lock();
        let sender = waiting.sender.as_mut().ok_or(Error::Closed)?;
        let sent = sender.try_send(Task::Destroy(request));
        sent.map_err(|error| {
            if error.is_full() {
                region_error::server_is_busy("too many pending destroy range requests").into()
            } else {
                Error::Closed
            }
        })?;
        Ok(result_rx)
    }

    /// Rejects further requests.
    pub fn close(&self) {
        drop(self.0.lock().sender.take());
    }

    fn is_closed(&self) -> bool {
        self.0.lock().sender.is_none()
    }
}

/// Destroys the ranges of one queue.
pub struct Destroyer<E> {
    engine: E,
    delete_all: DeleteAll,
    reclaimer: Reclaimer,
    waiting: Arc<DestroyQueue>,
    tasks: mpsc::Receiver<Task>,
    /// Dropped with the destroyer, after its engine, to signal that the destroyer has stopped.
    _stopped: oneshot::Sender<()>,
}

impl<E: KvEngine> Destroyer<E> {
    /// Creates a destroyer and its queue. It writes through `delete_all`, and drops `stopped` when
    /// it stops.
    pub fn new(
        engine: E,
        delete_all: DeleteAll,
        stopped: oneshot::Sender<()>,
    ) -> (Self, Arc<DestroyQueue>) {
        let (sender, tasks) = mpsc::channel(WAITING_MAX);
        let waiting = Arc::new(DestroyQueue(Mutex::new(Waiting {
            sender: Some(sender),
            deleted: Vec::new(),
            flush: false,
            is_out_of_space: false,
        })));
        let destroyer = Destroyer {
            engine,
            delete_all,
            reclaimer: Reclaimer::default(),
            waiting: waiting.clone(),
            tasks,
            _stopped: stopped,
        };
        (destroyer, waiting)
    }

    /// Runs until the queue is closed, on a thread that may block.
    pub async fn run(mut self) {
        while let Some(task) = self.tasks.next().await {
            if let Task::Destroy(DestroyRequest {
                start,
                end,
                result_tx,
            }) = task
            {
                let result = if self.waiting.is_closed() {
                    Err(Error::Closed)
                } else {
                    self.destroy(start, end).await
                };
                // The caller may have gone; the range is destroyed nevertheless.
                drop(result_tx.send(result));
            }
            if self.waiting.take_flush()
                && !self.waiting.is_closed()
                && let Err(error) = self.engine.flush(&Cf::ALL)
            {
                tracing::warn!(%error, "failed to flush memtables");
            }
            for Deleted { cf, lower, upper } in self.waiting.take_deleted() {
                if self.waiting.is_closed() {
                    break;
                }
                let compacted = self.engine.compact_range(cf, Some(&lower), Some(&upper));
                if let Err(error) = compacted {
                    // The engine will try again.
                    tracing::warn!(%error, "failed to free the space of a deleted range");
                }
            }
        }
    }

    async fn destroy(&mut self, start: Key, end: Key) -> Result<()> {
        let range = keys::data_key(start.as_encoded())..keys::data_end_key(end.as_encoded());

        // Without the latch, a restore or an ingest could lose its values and keep its write
        // records. A replicated store deletes within the call of `delete_all`.
        let deletion = {
            let _latch = self.engine.range_latches().latch(slice::from_ref(&range));
            for cf in FILES_OF {
                self.engine
                    .delete_files_in_range(cf, &range.start, &range.end)?;
            }
            (self.delete_all)(start, end)
        };
        deletion.await.map_err(half_done)?;

        if let Err(error) = self.reclaimer.reclaim(&self.engine, range) {
            // The range is empty, as requested. The engine's own compactions will free the space.
            tracing::warn!(%error, "failed to free the space of a destroyed range");
        }
        Ok(())
    }
}

/// The earlier steps have taken effect, whatever the outcome of the failed one.
fn half_done(error: Error) -> Error {
    match error.write_outcome() {
        WriteOutcome::Unknown => error,
        WriteOutcome::NotWritten | WriteOutcome::NotInEffect => {
            region_error::undetermined_result(&format!("part of the range is destroyed: {error}"))
                .into()
        }
    }
}
