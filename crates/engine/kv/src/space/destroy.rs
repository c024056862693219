//! Destroys ranges: removes data that will not be read again, and frees its space.
//!
//! 1. One synced write deletes the keys of all column families. From here on the range is empty,
//!    even after a crash.
//! 2. If the range was large, the SSTs that lie entirely inside it are deleted, which frees most of
//!    the space at no cost. Step 1 is then repeated, in case one of them had its tombstones.
//! 3. If the deleted data still takes much space, the range is compacted before the request
//!    completes (`reclaim`).
//!
//! Step 2 must not come first. It takes write records without their long values, and exposes values
//! that GC has deleted. Under API V1 such a value counts as a raw pair: a raw scan would return it,
//! and after a crash the repeated request would spare it. Only a full disk, which rejects step 1,
//! gets step 2 first.
//!
//! A caller that has chosen its range from a snapshot passes a [`PutWatch`]. Steps 1 and 2 each run
//! under the fence of that watch, and fail if a key was put since the snapshot.
//!
//! Ranges are destroyed one at a time, on a thread that may block, and the queue is bounded.
//!
//! The same thread frees the space of ranges that clients have deleted, after the response. Earlier
//! readers may still see that data, so no SSTs are deleted: the range is compacted if it was large
//! enough. The thread also flushes the memtables on request, when the disk is running out of space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::{mem, slice};

use engine_traits::{Cf, EngineRange, KvEngine, PutWatch};
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use txn_types::{Key, KeyRange};

use super::reclaim::Reclaimer;
use crate::{Error, Modify, RegionSnapshot, Result, WriteOutcome, region_error};

/// Deletes all keys in a range, from every column family and from the in-memory locks. The future
/// completes when the deletion is durable.
///
/// The watch is fenced only during the call. A deletion that is written later must check it again.
pub type DeleteAll =
    Box<dyn Fn(Key, Key, Option<PutWatch>) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Implements [`Engine::store_snapshot`](crate::Engine::store_snapshot) for a store on `engine`.
pub fn watched_snapshot<E: KvEngine>(
    engine: &E,
    range: &KeyRange,
) -> (RegionSnapshot<E::Snapshot>, PutWatch) {
    let watched = keys::data_key(&range.start)..keys::data_end_key(&range.end);

    // The watch comes first, so that no put falls between the two.
    let watch = engine.range_latches().put_watches().watch(watched);
    let snapshot = RegionSnapshot::of_store(engine.snapshot());

    (snapshot, watch)
}

/// Returns the error for a deletion whose watch has seen a put.
pub(crate) fn overtaken_by_put() -> Error {
    region_error::stale_command().into()
}

/// Maximum number of queued ranges.
const WAITING_MAX: usize = 256;

/// The column families whose SSTs are deleted. Locks are few, so the range deletion suffices.
const FILES_OF: [Cf; 2] = [Cf::Default, Cf::Write];

/// A range keeps its SSTs if it has less data than this in each of those column families.
const FILES_WORTH_BYTES: u64 = 1 << 20;

/// No further range of unknown size is queued behind this many deleted ranges. It is left to the
/// engine's own compactions. One request can delete a range in each column family of many regions.
const UNMEASURED_MAX: usize = 4096;

/// The same for a range that is known to be large. Small ones must not take all the places.
const DELETED_MAX: usize = UNMEASURED_MAX + 256;

/// A deleted range smaller than this is also left to the engine.
const WORTH_BYTES: u64 = 4 << 20;

/// A task of the destroyer.
enum Task {
    Destroy(DestroyRequest),
    /// Process the deleted ranges and a pending flush request.
    Maintenance,
}

/// A range that was deleted, as engine keys.
#[derive(Debug)]
pub struct Deleted {
    cf: Cf,
    range: EngineRange,
    size: DeletedSize,
}

#[derive(Debug)]
enum DeletedSize {
    /// The range was measured before its deletion.
    Large,
    Unknown,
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
                range: lower..upper,
                size: DeletedSize::Large,
            })
    }

    /// Returns a range that the destroyer will measure, for a thread that must not read files.
    #[must_use]
    pub fn unmeasured(cf: Cf, range: EngineRange) -> Self {
        Deleted {
            cf,
            range,
            size: DeletedSize::Unknown,
        }
    }

    fn covers(&self, other: &Deleted) -> bool {
        self.cf == other.cf
            && self.range.start <= other.range.start
            && other.range.end <= self.range.end
    }

    fn compact_if_large(&self, engine: &impl KvEngine) -> engine_traits::Result<()> {
        let EngineRange { start, end } = &self.range;

        let is_large = match self.size {
            DeletedSize::Large => true,
            DeletedSize::Unknown => {
                let estimate = engine.estimate_compaction(self.cf, start, end)?;
                estimate.range_bytes >= WORTH_BYTES
            }
        };

        if is_large {
            engine.compact_range(self.cf, Some(start), Some(end))?;
        }
        Ok(())
    }
}

/// A range to destroy.
struct DestroyRequest {
    start: Key,
    end: Key,
    watch: Option<PutWatch>,
    result_tx: oneshot::Sender<Result<()>>,
}

/// The request queue of a [`Destroyer`].
pub struct DestroyQueue(Mutex<Waiting>);

struct Waiting {
    /// `None` once it is closed.
    sender: Option<mpsc::Sender<Task>>,
    deleted: VecDeque<Deleted>,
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
        let queued_max = match range.size {
            DeletedSize::Large => DELETED_MAX,
            DeletedSize::Unknown => UNMEASURED_MAX,
        };

        let mut waiting = self.0.lock();
        if waiting.deleted.len() >= queued_max {
            return;
        }

        // One compaction frees the space of all earlier deletions in its range.
        if waiting.deleted.iter().any(|queued| queued.covers(&range)) {
            return;
        }

        waiting.deleted.push_back(range);
        if waiting.deleted.len() == 1 {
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
    pub(crate) fn set_out_of_space(&self, is_out_of_space: bool) {
        self.0.lock().is_out_of_space = is_out_of_space;
    }

    fn is_out_of_space(&self) -> bool {
        self.0.lock().is_out_of_space
    }

    fn has_deleted(&self) -> bool {
        !self.0.lock().deleted.is_empty()
    }

    fn take_deleted(&self) -> Option<Deleted> {
        self.0.lock().deleted.pop_front()
    }

    /// Queues a range for destruction. The receiver completes when the range is empty and, unless
    /// it was small, its space is freed.
    pub fn push(
        &self,
        start: Key,
        end: Key,
        watch: Option<PutWatch>,
    ) -> Result<oneshot::Receiver<Result<()>>> {
        let (result_tx, result_rx) = oneshot::channel();
        let request = DestroyRequest {
            start,
            end,
            watch,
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
            deleted: VecDeque::new(),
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
        while let Some(task) = self.next_task().await {
            if let Task::Destroy(DestroyRequest {
                start,
                end,
                watch,
                result_tx,
            }) = task
            {
                let result = if self.waiting.is_closed() {
                    Err(Error::Closed)
                } else {
                    self.destroy(start, end, watch.as_ref()).await
                };
                // The caller may have gone; the range is destroyed nevertheless.
                drop(result_tx.send(result));
            }

            self.flush_if_requested();

            // One range at a time, so that requests and flushes wait for one compaction at most.
            self.compact_next_deleted();
        }
    }

    /// Waits only if no deleted range is left.
    async fn next_task(&mut self) -> Option<Task> {
        let task = self.tasks.next();

        match self.waiting.has_deleted() {
            true => task.now_or_never().unwrap_or(Some(Task::Maintenance)),
            false => task.await,
        }
    }

    fn flush_if_requested(&self) {
        if self.waiting.take_flush()
            && !self.waiting.is_closed()
            && let Err(error) = self.engine.flush(&Cf::ALL)
        {
            tracing::warn!(%error, "failed to flush memtables");
        }
    }

    fn compact_next_deleted(&self) {
        if let Some(deleted) = self.waiting.take_deleted()
            && !self.waiting.is_closed()
            && let Err(error) = deleted.compact_if_large(&self.engine)
        {
            // The engine's own compactions will free the space.
            tracing::warn!(%error, "failed to free the space of a deleted range");
        }
    }

    async fn destroy(&mut self, start: Key, end: Key, watch: Option<&PutWatch>) -> Result<()> {
        let range = engine_range(&start, &end);

        if self.waiting.is_out_of_space() {
            self.delete(&start, &end, watch, Ssts::Deleted)?.await?;
        } else if self.is_large(&range) {
            // This fails if the disk has just become full, and the next step frees space then. That
            // step reports any other failure, because it repeats this one.
            let _ = self.delete(&start, &end, watch, Ssts::Kept)?.await;

            self.delete(&start, &end, watch, Ssts::Deleted)?.await?;
        } else {
            self.delete(&start, &end, watch, Ssts::Kept)?.await?;
        }

        if let Err(error) = self.reclaimer.reclaim(&self.engine, range) {
            // The range is empty, as requested. The engine's own compactions will free the space.
            tracing::warn!(%error, "failed to free the space of a destroyed range");
        }
        Ok(())
    }

    /// A range that cannot be measured counts as large, so that its damaged SSTs are deleted.
    fn is_large(&self, range: &EngineRange) -> bool {
        let is_small = |cf: Cf| {
            let size = self
                .engine
                .approximate_data_size(cf, &range.start, &range.end);
            size.is_ok_and(|bytes| bytes < FILES_WORTH_BYTES)
        };

        !FILES_OF.into_iter().all(is_small)
    }

    /// Starts the deletion of all keys in a range. The future completes when that is durable.
    fn delete(
        &self,
        start: &Key,
        end: &Key,
        watch: Option<&PutWatch>,
        ssts: Ssts,
    ) -> Result<BoxFuture<'static, Result<()>>> {
        let range = engine_range(start, end);

        // Without the latch, a restore or an ingest could lose its values and keep its write
        // records. A replicated store deletes within the call of `delete_all`.
        let _latch = self.engine.range_latches().latch(slice::from_ref(&range));

        let _fence = match watch {
            Some(watch) => Some(watch.fence().ok_or_else(overtaken_by_put)?),
            None => None,
        };

        if ssts == Ssts::Deleted {
            for cf in FILES_OF {
                self.engine
                    .delete_files_in_range(cf, &range.start, &range.end)?;
            }
        }

        let deletion = (self.delete_all)(start.clone(), end.clone(), watch.cloned());
        Ok(deletion.map_err(half_done).boxed())
    }
}

/// What happens to the SSTs inside a range before its keys are deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ssts {
    Kept,
    Deleted,
}

fn engine_range(start: &Key, end: &Key) -> EngineRange {
    keys::data_key(start.as_encoded())..keys::data_end_key(end.as_encoded())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> DestroyQueue {
        DestroyQueue(Mutex::new(Waiting {
            sender: None,
            deleted: VecDeque::new(),
            flush: false,
            is_out_of_space: false,
        }))
    }

    fn unmeasured(cf: Cf, start: usize, end: usize) -> Deleted {
        let key = |number: usize| number.to_be_bytes().to_vec();

        Deleted::unmeasured(cf, key(start)..key(end))
    }

    fn queued_count(queue: &DestroyQueue) -> usize {
        queue.0.lock().deleted.len()
    }

    #[test]
    fn range_is_not_queued_while_another_covers_it() {
        let queue = queue();
        queue.deleted(unmeasured(Cf::Default, 1, 5));
        queue.deleted(unmeasured(Cf::Default, 1, 5));
        queue.deleted(unmeasured(Cf::Default, 2, 3));
        assert_eq!(queued_count(&queue), 1);

        queue.deleted(unmeasured(Cf::Default, 4, 6));
        queue.deleted(unmeasured(Cf::Write, 1, 5));
        assert_eq!(queued_count(&queue), 3);

        // The compaction that has begun may miss a later deletion.
        queue.take_deleted().unwrap();
        queue.deleted(unmeasured(Cf::Default, 1, 5));
        assert_eq!(queued_count(&queue), 3);
    }

    #[test]
    fn unmeasured_ranges_leave_places_for_large_ones() {
        let queue = queue();
        for start in 0..DELETED_MAX {
            queue.deleted(unmeasured(Cf::Default, start, start + 1));
        }
        assert_eq!(queued_count(&queue), UNMEASURED_MAX);

        queue.deleted(Deleted {
            size: DeletedSize::Large,
            ..unmeasured(Cf::Write, 0, 1)
        });
        assert_eq!(queued_count(&queue), UNMEASURED_MAX + 1);
    }
}
